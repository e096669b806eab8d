// The links between processes of a test cluster: byte-level proxies on one machine, or network
// namespaces joined by a bridge, which need root. Either can be cut both ways or one way.

import { spawnSync } from "node:child_process";
import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";
import { join } from "node:path";
import type { ListenAddress } from "../../src/base/index.ts";
import { goWithout } from "./privileges.ts";

export interface Links {
  /** Where `node` listens. */
  listen(node: number): ListenAddress;
  /** Where `from` finds `to`. */
  address(from: number, to: number): ListenAddress;
  /** What the process of `node` is started with, before the program. */
  command(node: number): readonly string[];
  /** Nothing arrives from `from` at `to` any more. */
  cut(from: number, to: number): void;
  mend(): void;
  close(): void;
}

/** Forwards bytes from a port of its own, until it is cut. */
class LinkProxy {
  port = 0;
  #isCut = false;
  #isHeld = false;
  readonly #sockets = new Set<Socket>();
  readonly #pairs = new Set<readonly [Socket, Socket]>();
  #server: Server | undefined;

  async open(target: ListenAddress): Promise<void> {
    // As the nodes have it: else each small frame waits 40 ms for an ack of TCP.
    this.#server = createServer({ noDelay: true }, (from) => {
      if (this.#isCut) {
        from.destroy();
        return;
      }
      const to = connect({ ...target, noDelay: true });
      const pair = [from, to] as const;
      this.#pairs.add(pair);
      for (const socket of [from, to]) {
        this.#sockets.add(socket);
        socket.on("error", () => socket.destroy());
        socket.on("close", () => {
          this.#sockets.delete(socket);
          this.#pairs.delete(pair);
          from.destroy();
          to.destroy();
        });
      }
      if (!this.#isHeld) forward(pair);
    });
    const server = this.#server;
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    this.port = (server.address() as AddressInfo).port;
  }

  cut(): void {
    this.#isCut = true;
    for (const socket of this.#sockets) socket.destroy();
  }

  hold(): void {
    this.#isHeld = true;
    for (const [from, to] of this.#pairs) {
      from.unpipe(to).pause();
      to.unpipe(from).pause();
    }
  }

  mend(): void {
    this.#isCut = false;
    if (this.#isHeld) for (const pair of this.#pairs) forward(pair);
    this.#isHeld = false;
  }

  close(): void {
    this.cut();
    this.#server?.close();
  }
}

function forward([from, to]: readonly [Socket, Socket]): void {
  from.pipe(to);
  to.pipe(from);
}

/**
 * Nodes listen on sockets in a folder, or where they are told to, and only the proxies on ports, which
 * they hold from here on: a port that is found free and let go may be given to a proxy before its node
 * listens.
 */
export class ProxyLinks implements Links {
  readonly #listen: (node: number) => ListenAddress;
  readonly #proxies = new Map<string, LinkProxy>();

  private constructor(listen: (node: number) => ListenAddress) {
    this.#listen = listen;
  }

  static async open(
    folder: string,
    count: number,
    listen = (node: number): ListenAddress => ({ path: join(folder, `node${node}`) }),
  ): Promise<ProxyLinks> {
    const links = new ProxyLinks(listen);
    const ids = Array.from({ length: count }, (_, place) => place + 1);
    for (const from of ids) {
      for (const to of ids) {
        if (from === to) continue;
        const proxy = new LinkProxy();
        await proxy.open(links.listen(to));
        links.#proxies.set(`${from}>${to}`, proxy);
      }
    }
    return links;
  }

  listen(node: number): ListenAddress {
    return this.#listen(node);
  }

  address(from: number, to: number): ListenAddress {
    const proxy = this.#proxies.get(`${from}>${to}`);
    return proxy === undefined ? this.listen(to) : { host: "127.0.0.1", port: proxy.port };
  }

  command(): readonly string[] {
    return [];
  }

  cut(from: number, to: number): void {
    this.#proxies.get(`${from}>${to}`)?.cut();
  }

  /** Nothing passes, and all of it arrives when the link is mended: late, in order. */
  hold(from: number, to: number): void {
    this.#proxies.get(`${from}>${to}`)?.hold();
  }

  mend(): void {
    for (const proxy of this.#proxies.values()) proxy.mend();
  }

  close(): void {
    for (const proxy of this.#proxies.values()) proxy.close();
  }
}

/** Of 10.77.0.0/16: one for each of the clusters that run on this machine at a time. */
const subnetsMax = 256;

/**
 * Each node in a namespace of its own. A cut drops packets without a word: no end of a connection
 * is seen by either side, as when a switch dies. This process is at the same switch, behind no cut.
 */
export class NamespaceLinks implements Links {
  readonly #subnet: number;
  readonly #nodes = new Set<number>();
  /** What `mend` has to run: a program, and its words. */
  readonly #mends = new Set<string>();

  /** Undefined without root or without namespaces, as `goWithout` has it. */
  static open(): NamespaceLinks | undefined {
    const without = (reason: string) => goWithout("network namespaces", reason);
    if (process.getuid?.() !== 0) return without("not root");
    if (spawnSync("ip", ["netns", "list"]).status !== 0) return without("`ip netns` does not run");
    for (let tries = 0; tries < subnetsMax; tries++) {
      const links = new NamespaceLinks((process.pid + tries) % subnetsMax);
      // Who makes the switch has the subnet.
      if (spawnSync("ip", ["netns", "add", links.#space(0)]).status !== 0) continue;
      try {
        links.#createSwitch();
        return links;
      } catch (error) {
        links.close();
        return without(String(error));
      }
    }
    return without("`ip netns add` is refused");
  }

  private constructor(subnet: number) {
    this.#subnet = subnet;
  }

  listen(node: number): ListenAddress {
    return { host: this.#host(node), port: 7000 };
  }

  address(_from: number, to: number): ListenAddress {
    return this.listen(to);
  }

  /** Makes its namespace, the first time. */
  command(node: number): readonly string[] {
    if (!this.#nodes.has(node)) this.#createNode(node);
    return ["ip", "netns", "exec", this.#space(node)];
  }

  cut(from: number, to: number): void {
    if (from === to) return;
    run(`ip -n ${this.#space(from)} route replace blackhole ${this.#host(to)}/32`);
    this.#mends.add(`ip -n ${this.#space(from)} route flush type blackhole`);
  }

  /** Packets of the node are late, lost, doubled and out of order; or only few fit, without netem. */
  impair(node: number): "lossy links" | "slow links" | "no impairment" {
    const takes = (rule: string): boolean => {
      const words = `-n ${this.#space(node)} qdisc replace dev eth0 root ${rule}`;
      if (spawnSync("tc", words.split(" ")).status !== 0) return false;
      this.#mends.add(`tc -n ${this.#space(node)} qdisc del dev eth0 root`);
      return true;
    };
    if (takes("netem delay 40ms 30ms loss 5% duplicate 2% reorder 10%")) return "lossy links";
    return takes("tbf rate 100kbit burst 4kb latency 500ms") ? "slow links" : "no impairment";
  }

  /** The node's network card loses its link. */
  unplug(node: number): void {
    run(`ip -n ${this.#space(0)} link set port${node} down`);
    this.#mends.add(`ip -n ${this.#space(0)} link set port${node} up`);
  }

  mend(): void {
    for (const line of this.#mends) run(line);
    this.#mends.clear();
  }

  close(): void {
    // First, and at once: a namespace goes in the background, and its number is free before that.
    spawnSync("ip", ["link", "del", this.#space(0)]);
    for (const node of [...this.#nodes, 0]) spawnSync("ip", ["netns", "del", this.#space(node)]);
  }

  // Number 0 is the switch, and the card of this process at it.
  #space(node: number): string {
    return `fstest${this.#subnet}-${node}`;
  }

  #host(node: number): string {
    return `10.77.${this.#subnet}.${node}`;
  }

  #createSwitch(): void {
    const hub = this.#space(0);
    run(`ip -n ${hub} link add switch up type bridge`);
    run(`ip link add ${hub} type veth peer name port0 netns ${hub}`);
    run(`ip -n ${hub} link set port0 master switch up`);
    run(`ip addr add ${this.#host(254)}/24 dev ${hub}`);
    run(`ip link set ${hub} up`);
  }

  #createNode(node: number): void {
    const [hub, own] = [this.#space(0), this.#space(node)];
    this.#nodes.add(node);
    run(`ip netns add ${own}`);
    run(`ip -n ${hub} link add port${node} type veth peer name eth0 netns ${own}`);
    run(`ip -n ${hub} link set port${node} master switch up`);
    run(`ip -n ${own} addr add ${this.#host(node)}/24 dev eth0`);
    for (const card of ["lo", "eth0"]) run(`ip -n ${own} link set ${card} up`);
  }
}

function run(line: string): void {
  const [program = "", ...words] = line.split(" ");
  const { status, stderr } = spawnSync(program, words, { encoding: "utf8" });
  if (status !== 0) throw new Error(`${line}: ${stderr}`);
}
