/** The libraries that parse certificates. x509-fields.ts loads this module at its first use. */
export { RsaSaPssParams } from "@peculiar/asn1-rsa";
export { AsnConvert } from "@peculiar/asn1-schema";
export {
  AlgorithmIdentifier,
  BasicConstraints,
  Certificate,
  ExtendedKeyUsage,
  KeyUsage,
  Name,
  NameConstraints,
  SubjectAlternativeName,
} from "@peculiar/asn1-x509";
