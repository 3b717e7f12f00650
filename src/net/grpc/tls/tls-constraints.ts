/**
 * Checks a CA's name constraints (RFC 5280 §4.2.1.10) for host names and IP addresses. Other types of name, such as
 * email addresses, cannot be checked. If a CA constrains such a type, all names of that type are rejected.
 */
import { BlockList, isIP } from "node:net";
import type { GeneralName, GeneralSubtree, TBSCertificate } from "@peculiar/asn1-x509";
import { asn1, EXTENSION_OID, parseExtension } from "./x509-fields.ts";

const WELL_FORMED_HOST = /^(?:\*\.)?[\w-]+(?:\.[\w-]+)*$/;

const VIOLATION_MESSAGE = "a certificate has a name that the name constraints of its CA do not allow";
const UNSUPPORTED_CONSTRAINT_MESSAGE =
  "the name constraints of a CA cannot be checked: constrain only host names and IP addresses";

/** Checks the certificates `below` a CA against its name constraints. Returns the violation, or null if there is none. */
export function findNameConstraintViolation(
  ca: TBSCertificate,
  below: readonly TBSCertificate[],
): string | null {
  const names = below.flatMap(
    (each) => parseExtension(each, EXTENSION_OID.alternativeNames, asn1().SubjectAlternativeName) ?? [],
  );
  const [permitted, excluded] = subtreesOf(ca);
  for (const subtrees of [permitted, excluded]) {
    // Constraints on directory names are not implemented. They cannot be skipped either, because every certificate's
    // subject is a directory name. So refuse any CA that has them.
    if (subtrees.some(({ base, minimum, maximum }) => base.directoryName || minimum || maximum !== undefined))
      return UNSUPPORTED_CONSTRAINT_MESSAGE;
    for (const name of names) {
      const ofType = subtrees.filter(({ base }) => typeOfName(base) === typeOfName(name));
      if (ofType.length === 0) continue;
      if (isIP(name.iPAddress ?? "") === 0 && !WELL_FORMED_HOST.test(name.dNSName ?? ""))
        return UNSUPPORTED_CONSTRAINT_MESSAGE;
      const isExclusion = subtrees === excluded;
      if (ofType.some(({ base }) => matchesNameConstraint(base, name, isExclusion)) === isExclusion)
        return VIOLATION_MESSAGE;
    }
  }
  return null;
}

export function hasIpNameConstraints(ca: TBSCertificate): boolean {
  return subtreesOf(ca)
    .flat()
    .some(({ base }) => base.iPAddress !== undefined);
}

function subtreesOf(ca: TBSCertificate): [permitted: GeneralSubtree[], excluded: GeneralSubtree[]] {
  const constraints = parseExtension(ca, EXTENSION_OID.nameConstraints, asn1().NameConstraints);
  return [constraints?.permittedSubtrees ?? [], constraints?.excludedSubtrees ?? []];
}

function typeOfName(name: GeneralName): string | undefined {
  return Object.entries(name).find(([, value]) => value !== undefined)?.[0];
}

/**
 * Returns whether a name matches a name constraint. If `mayBePart` is set, a partial overlap counts too: the name
 * `*.example.com` then matches the constraint `a.example.com`.
 */
function matchesNameConstraint(base: GeneralName, name: GeneralName, mayBePart: boolean): boolean {
  if (name.iPAddress !== undefined) return isInSubnet(name.iPAddress, base.iPAddress ?? "");
  const [domain = "", host = ""] = [base.dNSName?.toLowerCase(), name.dNSName?.toLowerCase()];
  if (domain === "" || domain.startsWith(".")) return host.endsWith(domain);
  return (
    host === domain || host.endsWith(`.${domain}`) || (mayBePart && host === domain.replace(/^[^.]+/, "*"))
  );
}

/** Throws if `cidr` is malformed. */
function isInSubnet(address: string, cidr: string): boolean {
  const [network = "", prefix] = cidr.split("/");
  const family = isIP(network) === 4 ? "ipv4" : "ipv6";
  const subnet = new BlockList();
  subnet.addSubnet(network, Number(prefix), family);
  return isIP(address) === isIP(network) && subnet.check(address, family);
}
