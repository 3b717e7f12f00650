/** The libraries that parse certificates. x509-fields.ts loads this module at its first use. */
export { RsaSaPssParams } from "@peculiar/asn1-rsa";
export { AsnConvert, AsnParser } from "@peculiar/asn1-schema";
export {
  AlgorithmIdentifier,
  BasicConstraints,
  Certificate,
  CertificateList,
  ExtendedKeyUsage,
  KeyUsage,
  NameConstraints,
  SubjectAlternativeName,
} from "@peculiar/asn1-x509";
export { fromBER } from "asn1js";
