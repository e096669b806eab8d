// The least that acks behind a sync: `node bare-relay.mjs PORT FILE`. Each PUBLISH is written and synced,
// with those that came during the last sync, then acked and sent as it came to whoever subscribed last.
//
// No broker: one publisher, one subscriber, MQTT 3.1.1, QoS 1, packets below 16 KiB. Its latency under
// `mqttload paced` is what the machine and Node make of a sync before each ack.

import { fdatasync, fdatasyncSync, openSync, write, writeSync } from "node:fs";
import { createServer } from "node:net";

const [port, path] = process.argv.slice(2);
const fileBytes = 16 * 1024 * 1024;
const file = openSync(path, "w");
writeSync(file, Buffer.alloc(fileBytes));
fdatasyncSync(file);

let [publisher, subscriber] = [];
let waiting = [];
let isSyncing = false;
let offset = 0;

function flush() {
  const group = waiting;
  waiting = [];
  isSyncing = group.length > 0;
  if (!isSyncing) return;
  const frames = Buffer.concat(group.map(({ frame }) => frame));
  write(file, frames, 0, frames.length, offset, (writeError) => {
    fdatasync(file, (syncError) => {
      if (writeError ?? syncError) throw writeError ?? syncError;
      offset = (offset + frames.length) % fileBytes;
      flush();
      subscriber.write(frames);
      publisher.write(Buffer.from(group.flatMap(({ ack }) => ack)));
    });
  });
}

function take(socket, frame, body) {
  const type = frame[0] >> 4;
  if (type === 1) socket.write(Buffer.of(0x20, 2, 0, 0));
  else if (type === 14) socket.end();
  else if (type === 8) {
    subscriber = socket;
    socket.write(Buffer.of(0x90, 3, frame[body], frame[body + 1], 1));
  } else if (type === 3) {
    publisher = socket;
    const id = body + 2 + frame.readUInt16BE(body);
    waiting.push({ frame, ack: [0x40, 2, frame[id], frame[id + 1]] });
  }
}

createServer({ noDelay: true }, (socket) => {
  let bytes = Buffer.alloc(0);
  socket.on("error", () => socket.destroy());
  socket.on("data", (more) => {
    bytes = bytes.length === 0 ? more : Buffer.concat([bytes, more]);
    while (bytes.length >= 2) {
      const body = bytes[1] < 0x80 ? 2 : 3;
      const end = body + (body === 2 ? bytes[1] : (bytes[1] & 0x7f) + (bytes[2] << 7));
      if (end > bytes.length) break;
      take(socket, bytes.subarray(0, end), body);
      bytes = bytes.subarray(end);
    }
    if (!isSyncing) flush();
  });
}).listen(Number(port), "127.0.0.1");
