// The resolver port: SRV records of DNS, with the real one and its twin. Host names are left to the
// network, which looks them up at each connection.

export type ServiceTarget = { readonly host: string; readonly port: number };

export interface Resolver {
  /** In any order. Rejects where there is no answer, or no such name. */
  listTargets(service: string): Promise<readonly ServiceTarget[]>;
}

export const nodeResolver: Resolver = {
  async listTargets(service) {
    const { default: dns } = await import("node:dns/promises");
    const records = await dns.resolveSrv(service);
    return records.map(({ name, port }) => ({ host: name, port }));
  },
};

export class SimResolver implements Resolver {
  readonly records = new Map<string, readonly ServiceTarget[]>();

  async listTargets(service: string): Promise<readonly ServiceTarget[]> {
    const targets = this.records.get(service);
    if (targets === undefined) throw new Error(`querySrv ENOTFOUND ${service}`);
    return targets;
  }
}
