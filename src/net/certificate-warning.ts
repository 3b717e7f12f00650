/** The warning threshold for certificate expiry. The dashboard imports this file, so it must not use Bun's APIs. */

/** Servers and `raftkv check` warn when `Vitals.certificateSecondsLeft` is below this. */
export const CERTIFICATE_WARNING_SECONDS: number = 30 * 86_400;
