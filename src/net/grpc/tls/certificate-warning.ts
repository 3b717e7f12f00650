/** The dashboard imports this file in the browser, so the file must not use Bun's APIs. */

/** No certificate is warned about earlier. */
export const WARN_SECONDS_BEFORE_CERT_EXPIRY: number = 30 * 86_400;

/** cert-manager and ACME clients renew when a third of the lifetime is left. A fifth leaves them time to retry. */
const WARN_AT_SHARE_OF_LIFETIME_LEFT = 1 / 5;

/** When a certificate expires, and when the warnings about that begin. Both in milliseconds since the epoch. */
export interface ExpiryTimes {
  readonly expiresAtMs: number;
  readonly warnsAtMs: number;
}

export function expiryTimesOf(certificate: {
  readonly validFrom: string;
  readonly validTo: string;
}): ExpiryTimes {
  const expiresAtMs = Date.parse(certificate.validTo);
  const lifetimeMs = Math.max(0, expiresAtMs - Date.parse(certificate.validFrom));
  const warningMs = Math.min(
    1000 * WARN_SECONDS_BEFORE_CERT_EXPIRY,
    WARN_AT_SHARE_OF_LIFETIME_LEFT * lifetimeMs,
  );
  return { expiresAtMs, warnsAtMs: expiresAtMs - warningMs };
}
