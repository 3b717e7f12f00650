/** The dashboard imports this file, so it must need nothing of Bun. */

/** Servers and `check` warn when `Vitals.certificateSecondsLeft` is below this. */
export const CERTIFICATE_WARNING_SECONDS: number = 30 * 86_400;
