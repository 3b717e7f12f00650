/** Reads the parts of a certificate (RFC 5280) that `node:crypto` does not show, such as extensions. */
import type { X509Certificate } from "node:crypto";
import type { Name, TBSCertificate } from "@peculiar/asn1-x509";
import type * as Asn1 from "./asn1.ts";

const COMMON_NAME_OID = "2.5.4.3";

export const EXTENSION_OID = {
  keyUsage: "2.5.29.15",
  alternativeNames: "2.5.29.17",
  basicConstraints: "2.5.29.19",
  nameConstraints: "2.5.29.30",
  policies: "2.5.29.32",
  extendedKeyUsage: "2.5.29.37",
} as const;

/** Loads the parser lazily, because an ordinary handshake does not need it. */
export function asn1(): typeof Asn1 {
  return require("./asn1.ts") as typeof Asn1;
}

/** Throws if the certificate is malformed. */
export function parseCertificateFields({ raw }: X509Certificate): TBSCertificate {
  return asn1().AsnConvert.parse(raw, asn1().Certificate).tbsCertificate;
}

/** Returns the value of an extension, or null if the certificate lacks it. Throws if it is malformed. */
export function parseExtension<Value>(
  { extensions }: TBSCertificate,
  oid: string,
  type: new () => Value,
): Value | null {
  const [extension, duplicate] = extensions?.filter(({ extnID }) => extnID === oid) ?? [];
  if (duplicate !== undefined) throw new Error("it has an extension twice");
  return extension === undefined ? null : asn1().AsnConvert.parse(extension.extnValue, type);
}

/** Returns whether a certificate has a key usage extension that does not include `digitalSignature`. */
export function lacksDigitalSignatureUsage(certificate: X509Certificate): boolean {
  const usage = parseExtension(parseCertificateFields(certificate), EXTENSION_OID.keyUsage, asn1().KeyUsage);
  return usage !== null && !usage.toJSON().includes("digitalSignature");
}

/**
 * Returns an issuer's common name. Other attributes are ignored, because tools differ in how they copy them from the CA
 * into the CRL. An issuer without a common name is identified by all values of its distinguished name.
 */
export function normalizeIssuerName(name: Name): string {
  const attributes = Array.from(name).flat();
  const common = attributes.filter(({ type }) => type === COMMON_NAME_OID);
  const values = (common.length > 0 ? common : attributes).map(({ value }) => String(value).toLowerCase());
  return values.toSorted().join("\n");
}
