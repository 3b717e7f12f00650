/** This file describes the kinds of login tokens. etcd's flag --auth-token selects one of them. */
export const JWT_SIGNING_ALGORITHMS = [
  "RS256",
  "RS384",
  "RS512",
  "PS256",
  "PS384",
  "PS512",
  "ES256",
  "ES384",
  "ES512",
  "HS256",
  "HS384",
  "HS512",
  "EdDSA",
] as const;

export interface JwtSettings {
  readonly kind: "jwt";
  readonly method: (typeof JWT_SIGNING_ALGORITHMS)[number];
  /** The file with the signing key. If null, this member can verify tokens but not issue them. */
  readonly privateKeyPath: string | null;
  readonly publicKeyPath: string | null;
  readonly lifetimeMs: number;
}

export type AuthTokenSettings = { readonly kind: "simple" } | JwtSettings;
