/** The dashboard imports this file in the browser, so the file must not use Bun's APIs. */

/** Servers and `raftkv check` warn when `Vitals.certificateSecondsLeft` is below this. */
export const WARN_SECONDS_BEFORE_CERT_EXPIRY: number = 30 * 86_400;
