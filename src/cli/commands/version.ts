// `flagstone version`.

import { version } from "../../node/version.ts";
import type { Command } from "../command.ts";
import { exitCodes } from "../exit-codes.ts";

export const versionCommand: Command = {
  name: "version",
  summary: "print the version",
  options: [],
  examples: ["version", "version | cut -d' ' -f2"],
  run: async ({ io }) => {
    io.out(`flagstone ${version} (node ${process.versions.node}, ${process.platform})\n`);
    return exitCodes.ok;
  },
};
