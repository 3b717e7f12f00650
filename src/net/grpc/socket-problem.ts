const UNTRUSTED = "the certificate is not signed by a trusted CA";

const IN_PLAIN_WORDS: Readonly<Record<string, string>> = {
  "self signed certificate": UNTRUSTED,
  "self signed certificate in certificate chain": UNTRUSTED,
  "unable to verify the first certificate": UNTRUSTED,
  "unable to get issuer certificate": UNTRUSTED,
  "unable to get local issuer certificate": UNTRUSTED,
  "wrong version number": "the other side does not use TLS",
};

/** Returns what is wrong with a connection. Many errors of TLS are like "error:1000…:OPENSSL_internal:BAD_DECRYPT". */
export function socketProblem({ message }: Error): string {
  const code = /^error:.*:([A-Z0-9_]+)$/.exec(message)?.[1];
  const problem = code?.replaceAll("_", " ").toLowerCase() ?? message;
  return IN_PLAIN_WORDS[problem] ?? problem;
}
