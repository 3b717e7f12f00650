/**
 * Checks a CA's name constraints (RFC 5280 §4.2.1.10) for host names and IP addresses. Other types of name, such as
 * email addresses, cannot be checked. If a CA constrains such a type, all names of that type are rejected.
 */
import { parseDerChildren, EXTENSION_OID, type CertificateFields, type DerElement } from "./tls-der.ts";

const PERMITTED_SUBTREES_TAG = 0xa0;
const EXCLUDED_SUBTREES_TAG = 0xa1;

/** The tags of a GeneralName. */
const DNS_NAME_TAG = 0x82;
const DIRECTORY_NAME_TAG = 0xa4;
const IP_ADDRESS_TAG = 0x87;
const TAG_NUMBER_MASK = 0x1f;

const WELL_FORMED_HOST = /^(?:\*\.)?[\w-]+(?:\.[\w-]+)*$/;

const VIOLATION_MESSAGE = "a certificate has a name that the name constraints of its CA do not allow";
const UNSUPPORTED_CONSTRAINT_MESSAGE =
  "the name constraints of a CA cannot be checked: constrain only host names and IP addresses";

/** Checks the certificates `below` a CA against its name constraints. Returns the violation, or null if there is none. */
export function findNameConstraintViolation(
  ca: CertificateFields,
  below: readonly CertificateFields[],
): string | null {
  const names = below.flatMap(({ extensions }) =>
    parseDerChildren(extensions.get(EXTENSION_OID.alternativeNames)?.value),
  );
  for (const list of parseDerChildren(ca.extensions.get(EXTENSION_OID.nameConstraints)?.value)) {
    const subtrees = parseDerChildren(list).map(parseDerChildren);
    const bases = subtrees.flat();
    const isKnown = list.tag === PERMITTED_SUBTREES_TAG || list.tag === EXCLUDED_SUBTREES_TAG;
    // Constraints on directory names are not implemented. They cannot be skipped either, because every certificate's
    // subject is a directory name. So refuse any CA that has them.
    if (
      !isKnown ||
      subtrees.some(({ length }) => length !== 1) ||
      bases.some(({ tag }) => tag === DIRECTORY_NAME_TAG)
    )
      return UNSUPPORTED_CONSTRAINT_MESSAGE;
    for (const name of names) {
      const ofType = bases.filter(({ tag }) => (tag & TAG_NUMBER_MASK) === (name.tag & TAG_NUMBER_MASK));
      if (ofType.length === 0) continue;
      if (!isIpOrWellFormedDnsName(name) || ofType.some(({ tag }) => tag !== name.tag))
        return UNSUPPORTED_CONSTRAINT_MESSAGE;
      const isExclusion = list.tag === EXCLUDED_SUBTREES_TAG;
      if (ofType.some((base) => matchesNameConstraint(base, name, isExclusion)) === isExclusion)
        return VIOLATION_MESSAGE;
    }
  }
  return null;
}

export function hasIpNameConstraints({ extensions }: CertificateFields): boolean {
  const lists = parseDerChildren(extensions.get(EXTENSION_OID.nameConstraints)?.value);
  return lists
    .flatMap(parseDerChildren)
    .flatMap(parseDerChildren)
    .some(({ tag }) => tag === IP_ADDRESS_TAG);
}

function isIpOrWellFormedDnsName({ tag, content }: DerElement): boolean {
  return (
    tag === IP_ADDRESS_TAG || (tag === DNS_NAME_TAG && WELL_FORMED_HOST.test(content.toString("latin1")))
  );
}

/**
 * Returns whether a name matches a name constraint. If `mayBePart` is set, a partial overlap counts too: the name
 * `*.example.com` then matches the constraint `a.example.com`.
 */
function matchesNameConstraint(
  { content: base }: DerElement,
  { tag, content: name }: DerElement,
  mayBePart: boolean,
): boolean {
  // An IP address constraint consists of a network address followed by its mask.
  if (tag === IP_ADDRESS_TAG)
    return (
      base.length === 2 * name.length &&
      name.every((byte, at) => ((byte ^ base.readUInt8(at)) & base.readUInt8(name.length + at)) === 0)
    );
  const [domain, host] = [base.toString("latin1").toLowerCase(), name.toString("latin1").toLowerCase()];
  if (domain === "" || domain.startsWith(".")) return host.endsWith(domain);
  return (
    host === domain || host.endsWith(`.${domain}`) || (mayBePart && host === domain.replace(/^[^.]+/, "*"))
  );
}
