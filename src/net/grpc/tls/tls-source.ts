/** Checks that a peer connects from an IP address that matches its certificate, as etcd does between members. */
import type { X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { isForHost } from "./tls-admission.ts";

export interface NameService {
  lookUp(name: string): Promise<readonly string[]>;
  reverseLookUp(address: string): Promise<readonly string[]>;
}

/**
 * Returns whether a certificate's alternative names match the source address. A certificate without alternative names
 * matches every address.
 *
 * A wildcard such as *.example.com cannot be resolved, so it is compared with the address's reverse DNS names. Many
 * networks have no reverse DNS, so the `knownHosts` that match the wildcard are resolved as well.
 */
export async function certificateMatchesRemoteAddress(
  certificate: X509Certificate,
  source: string,
  knownHosts: readonly string[],
  service: NameService,
): Promise<boolean> {
  const address = source.replace(/%.*/, "");
  if (isIP(address) !== 0 && isForHost(certificate, address)) return true;
  // Splitting at commas is safe, because a comma within an entry is escaped.
  const entries = certificate.subjectAltName?.split(", ") ?? [];
  const names = entries.flatMap((entry) => /^DNS:(.*)$/.exec(entry)?.[1]?.toLowerCase() ?? []);
  if (names.length === 0) return !entries.some((entry) => entry.startsWith("IP Address:"));
  const covers = (name: string): boolean =>
    names.some((own) => (own.startsWith("*.") ? name.endsWith(own.slice(1)) : name === own));
  const candidates = new Set([
    ...names.filter((name) => !name.startsWith("*.")),
    ...knownHosts.filter(covers),
  ]);
  const checks = [
    ...Array.from(candidates, async (name) => (await service.lookUp(name)).includes(address)),
    service
      .reverseLookUp(address)
      .then((all) => all.some((name) => covers(name.toLowerCase().replace(/\.$/, "")))),
  ];
  // Resolve at the first match without waiting for the other DNS lookups, because looking up a nonexistent name can
  // take seconds.
  return new Promise((resolve) => {
    const ended = checks.map((check) => check.then((matches) => matches && resolve(true)));
    void Promise.allSettled(ended).then(() => resolve(false));
  });
}
