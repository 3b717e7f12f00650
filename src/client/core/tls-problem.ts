/** Explanations for the TLS error codes of Node.js (OpenSSL) and Bun (BoringSSL). */
const TLS_ERROR_EXPLANATIONS: readonly (readonly [code: RegExp, problem: string])[] = [
  [/^ERR_TLS_CERT_ALTNAME_INVALID$/, "the server's certificate does not match the host of the endpoint"],
  [/^CERT_HAS_EXPIRED$/, "the server's certificate has expired"],
  [/^CERT_NOT_YET_VALID$/, "the server's certificate is not valid yet: check the clocks"],
  [
    /^UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)|SELF_SIGNED_CERT|^CERT_(SIGNATURE_FAILURE|UNTRUSTED)$/,
    "the server's certificate is not signed by a trusted CA: check tls.ca",
  ],
  [
    /^CERT_|^INVALID_(CA|PURPOSE)$|^PATH_LENGTH_EXCEEDED$/,
    "the server's certificate is not valid for a server",
  ],
  [/_CERTIFICATE_REQUIRED$/, "the server needs a client certificate: give tls.cert and tls.key"],
  [/_ALERT_CERTIFICATE_EXPIRED$/, "the client's certificate has expired"],
  [
    /_ALERT_(.*CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)/,
    "the server refuses the client's certificate",
  ],
  [/^ERR_SSL_(WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG)$/, "the server does not use TLS"],
  [
    /_ALERT_(HANDSHAKE_FAILURE|PROTOCOL_VERSION)$|^ERR_SSL_UNSUPPORTED_PROTOCOL$/,
    "the server needs a client certificate, or another version or cipher of TLS",
  ],
];

/**
 * Returns what is wrong with either side's TLS settings; null if the error may be transient, such as a reset during the
 * handshake.
 */
export function explainTlsMisconfiguration(error: NodeJS.ErrnoException | null): string | null {
  const code = String(error?.code);
  const problem = TLS_ERROR_EXPLANATIONS.find(([pattern]) => pattern.test(code))?.[1];
  return problem === undefined ? null : `${problem} (${code})`;
}

/** Returns whether the server has ended the handshake because of the client's certificate, as etcd does. */
export function isAlertAboutCertificate(error: NodeJS.ErrnoException): boolean {
  return /ALERT_(.*CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)/.test(
    `${error.code} ${error.message}`,
  );
}
