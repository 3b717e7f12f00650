/** Signs and checks JSON web tokens with the operator's keys. */
import { createPrivateKey, createPublicKey } from "node:crypto";
import { readFileSync } from "node:fs";
import type { JwtSettings } from "../base/config/token-kind.ts";
import { describeError, RaftKvError } from "../base/errors.ts";
import { pemText, readPem } from "../net/grpc/tls/tls-pem.ts";

type Payload = Readonly<Record<string, unknown>>;

export interface JwtSignerAndVerifier {
  /** Signs a token. Null if only a public key is configured. */
  readonly sign: ((payload: Payload) => string) | null;
  /**
   * Returns the token's payload if its signature is valid for the configured key and algorithm, and otherwise null. The
   * caller must check `exp`.
   */
  verify(token: string): Payload | null;
}

/**
 * Loads the JWT keys. Rejects with RaftKvError "invalidArgument" if a key is unreadable or does not suit the algorithm,
 * or if the private and the public key are not a pair.
 */
export async function loadJwtKeys(settings: JwtSettings): Promise<JwtSignerAndVerifier> {
  // The JWT library is loaded lazily, because most processes never need it.
  const { createSigner, createVerifier } = await import("fast-jwt");
  const algorithm = settings.method;
  try {
    const { signing, checking } = readSigningAndVerificationKeys(settings);
    const sign = signing === null ? null : createSigner({ key: signing, algorithm, noTimestamp: true });
    const verify = createVerifier({ key: checking, algorithms: [algorithm], ignoreExpiration: true });
    if (sign !== null) verify(sign({}));
    return {
      sign,
      verify(token) {
        try {
          return verify(token);
        } catch {
          return null;
        }
      },
    };
  } catch (error) {
    const paths = [settings.privateKeyPath, settings.publicKeyPath].filter((path) => path !== null);
    const what = `cannot use ${paths.join(" and ")} for tokens with ${algorithm}: ${describeError(error)}`;
    throw new RaftKvError("invalidArgument", what, { cause: error });
  }
}

/**
 * Reads the signing key and the verification key. The verification key is derived from the private key unless a public
 * key or certificate is configured.
 */
function readSigningAndVerificationKeys({ method, privateKeyPath, publicKeyPath }: JwtSettings): {
  readonly signing: string | Buffer | null;
  readonly checking: string | Buffer;
} {
  const secret = privateKeyPath === null ? null : readFileSync(privateKeyPath);
  if (secret !== null && method.startsWith("HS")) return { signing: secret, checking: secret };
  const privateKey = secret === null ? "" : pemText(secret);
  const publicKey = createPublicKey(publicKeyPath === null ? privateKey : readPem(publicKeyPath));
  return {
    signing: secret && createPrivateKey(privateKey).export({ type: "pkcs8", format: "pem" }),
    checking: publicKey.export({ type: "spki", format: "pem" }),
  };
}
