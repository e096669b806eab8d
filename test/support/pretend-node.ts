/** A flag with which a process takes itself for that version of Node.js. */
export function pretendNode(version: string): string {
  const pretend = `Object.defineProperty(process, "versions", { value: { node: "${version}" } })`;
  return `--import=data:text/javascript,${encodeURIComponent(pretend)}`;
}
