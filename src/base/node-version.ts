// Ends the import of any room on a Node.js that is too old. npm only warns of that, and such a node
// would start, acknowledge, and fail at the first use of what is missing, as in a checkpoint.
// The launcher, which may import nothing, has a check of its own.

const majorMin = 26;

if (Number.parseInt(process.versions.node, 10) < majorMin) {
  throw new Error(`Flagstone needs Node.js ${majorMin} or newer; this is ${process.version}.`);
}
