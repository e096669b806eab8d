// In the place of a build, for the benches: it refuses the first CONNECT and takes all others.

import { createServer as createHttpServer } from "node:http";
import { createServer } from "node:net";

const portOf = (flag) => Number(process.argv[process.argv.indexOf(flag) + 1]);
let returnCode = 5;

createHttpServer((_, response) => response.end()).listen(portOf("--admin-port"), "127.0.0.1");
createServer((socket) => {
  socket.on("error", () => socket.destroy());
  socket.once("data", () => {
    socket.write(Buffer.from([0x20, 2, 0, returnCode]));
    socket.once("data", () => socket.end());
    returnCode = 0;
  });
}).listen(portOf("--port"), "127.0.0.1");
