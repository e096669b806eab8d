// What the other members would have against the certificate of this one (`cluster.tls`), found out
// before any of them is asked. They judge for themselves, by TLS: this lets nobody in.

import type { X509Certificate } from "node:crypto";
import type { TlsMaterial } from "../../base/index.ts";
import { certificateNames } from "../../raft/index.ts";
import type { Settings } from "../config/keys.ts";
import { certificatesIn } from "./certificates.ts";

type Member = Pick<Settings["cluster"], "node" | "tls">;

const purposes = { servers: "1.3.6.1.5.5.7.3.1", clients: "1.3.6.1.5.5.7.3.2" };

/** Of RSA and DSA, at OpenSSL's security level 2, which is Node's. */
const modulusBitsMin = 2048;

/** In sentences; none for a good one. REQUIRES: the material is of `readMemberMaterial`. */
export function memberCertificateFaults(
  { node, tls }: Member,
  { cert, ca = "" }: TlsMaterial,
  nowMs: number,
): string[] {
  const [own, ...between] = certificatesIn(tls.cert, cert);
  if (own === undefined) return [];
  const authorities = certificatesIn(tls.ca, ca);
  const all = [...authorities, ...between];
  const current = all.filter((one) => timeFault(one, nowMs) === undefined);
  const faults = [timeFault(own, nowMs), nameFault(own, node), purposeFault(own)];
  if (!leadsToRoot(own, all, authorities)) {
    faults.push(`is not signed by the authority in "${tls.ca}", or that file lacks its root`);
  } else if (!leadsToRoot(own, current, authorities)) {
    faults.push("is signed by an authority whose own certificate is not valid now");
  } else if (!leadsToRoot(own, current.filter(isStrong), authorities)) {
    faults.push(`is signed by an authority whose key has fewer than ${modulusBitsMin} bits`);
  }
  return faults.flatMap((fault) => (fault ? [`the certificate in "${tls.cert}" ${fault}`] : []));
}

function isStrong({ publicKey }: X509Certificate): boolean {
  return (publicKey.asymmetricKeyDetails?.modulusLength ?? modulusBitsMin) >= modulusBitsMin;
}

function timeFault({ validFrom, validTo }: X509Certificate, nowMs: number): string | undefined {
  const [from, to] = [new Date(validFrom), new Date(validTo)];
  if (nowMs > to.getTime()) return `expired at ${to.toISOString()}`;
  return nowMs < from.getTime() ? `is not valid before ${from.toISOString()}` : undefined;
}

function nameFault(own: X509Certificate, node: string): string | undefined {
  const names = certificateNames(own.toLegacyObject());
  if (names.includes(node)) return undefined;
  return `names ${names.join(", ") || "nobody"}, not ${node} (cluster.node)`;
}

// `keyUsage` is the extended key usage; a certificate without one is good for everything.
function purposeFault({ keyUsage }: X509Certificate): string | undefined {
  const lacking = Object.entries(purposes).filter(([, id]) => keyUsage?.includes(id) === false);
  if (lacking.length === 0) return undefined;
  const whom = lacking.map(([name]) => name).join(" or ");
  return `is not valid for ${whom}: a member is both, and needs serverAuth and clientAuth`;
}

/** TLS trusts a chain only if it ends in an authority that has signed itself. */
function leadsToRoot(
  one: X509Certificate,
  issuers: readonly X509Certificate[],
  authorities: readonly X509Certificate[],
): boolean {
  if (one.issuer === one.subject && authorities.some(({ raw }) => raw.equals(one.raw))) return true;
  return issuers.some((issuer) => {
    if (!one.checkIssued(issuer) || !one.verify(issuer.publicKey)) return false;
    const rest = issuers.filter((other) => other !== issuer);
    return leadsToRoot(issuer, rest, authorities);
  });
}
