// Node's own module for a URL, for the node's requests and for those of commands.

/** An import would load all that the module has getters for, `fetch` among it. */
export function httpModuleOf({ protocol }: URL) {
  return protocol === "https:"
    ? process.getBuiltinModule("node:https")
    : process.getBuiltinModule("node:http");
}
