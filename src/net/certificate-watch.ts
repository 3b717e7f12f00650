/** Reports the expiry of this process's certificates in its log, metrics and status. */
import type { Logger } from "../base/observability/logger.ts";
import { gauge, type Metric } from "../base/observability/metrics.ts";
import { DAY_MS } from "../base/time.ts";
import type { CertificateExpiry, TlsCredentials } from "./grpc/tls/tls-credentials.ts";
import { WARN_SECONDS_BEFORE_CERT_EXPIRY } from "./certificate-warning.ts";

const CERTIFICATE_CHECK_INTERVAL_MS = 5000;

/** A listening port or a dialer whose TLS certificates are monitored for expiry. */
interface TlsEndpoint {
  readonly tls: { readonly credentials: Pick<TlsCredentials, "expiries"> } | null;
}

export class CertificateExpiryMonitor {
  readonly #tlsEndpoints: readonly TlsEndpoint[];
  readonly #log: Pick<Logger, "info" | "warn" | "error">;
  readonly #nowMs: () => number;
  /** The last warning about each file. */
  readonly #lastWarningByFile = new Map<string, { readonly endMs: number; readonly againAtMs: number }>();

  /** `nowMs` returns the time since the epoch. */
  constructor(
    users: readonly TlsEndpoint[],
    log: Pick<Logger, "info" | "warn" | "error">,
    nowMs: () => number = Date.now,
  ) {
    this.#tlsEndpoints = users;
    this.#log = log;
    this.#nowMs = nowMs;
  }

  /** The certificate file that expires first, or null without TLS. */
  get earliestExpiry(): { readonly file: string; readonly secondsLeft: number } | null {
    const [end] = this.#expiries();
    return end ? { file: end.file, secondsLeft: Math.floor((end.expiresAtMs - this.#nowMs()) / 1000) } : null;
  }

  /** Checks the certificates at once, and periodically after that. Returns a function that stops the checks. */
  start(): () => void {
    // Without TLS, start no timer. In the simulator, a real timer would keep each stopped process from being
    // garbage-collected.
    if (this.#tlsEndpoints.every(({ tls }) => tls === null)) return () => {};
    this.check();
    const timer = setInterval(() => this.check(), CERTIFICATE_CHECK_INTERVAL_MS).unref();
    return () => clearInterval(timer);
  }

  /**
   * Warns about each certificate that expires within 30 days. The warning is repeated daily, and at once if the
   * certificate expires or its expiry date changes.
   */
  check(): void {
    const nowMs = this.#nowMs();
    for (const { file, expiresAtMs } of this.#expiries()) {
      const fields = { file, ends: new Date(expiresAtMs).toISOString() };
      if (expiresAtMs - nowMs >= 1000 * WARN_SECONDS_BEFORE_CERT_EXPIRY) {
        if (this.#lastWarningByFile.delete(file)) this.#log.info("a certificate was renewed", fields);
        continue;
      }
      const last = this.#lastWarningByFile.get(file);
      if (last?.endMs === expiresAtMs && nowMs < last.againAtMs) continue;
      const hasExpired = expiresAtMs <= nowMs;
      this.#lastWarningByFile.set(file, {
        endMs: expiresAtMs,
        againAtMs: Math.min(nowMs + DAY_MS, hasExpired ? Infinity : expiresAtMs),
      });
      if (hasExpired) this.#log.error("a certificate has expired: replace its file", fields);
      else this.#log.warn("a certificate expires within 30 days: replace its file", fields);
    }
  }

  metrics(): readonly Metric[] {
    const samples = this.#expiries().map(({ file, expiresAtMs }) => [{ file }, expiresAtMs / 1000] as const);
    const help = "When a certificate or CA in use expires, since the epoch.";
    return samples.length === 0 ? [] : [gauge("raftkv_certificate_expiry_timestamp_seconds", help, samples)];
  }

  /** Returns the expiry of each certificate file, earliest first. */
  #expiries(): readonly CertificateExpiry[] {
    const all = this.#tlsEndpoints.flatMap(({ tls }) => tls?.credentials.expiries ?? []);
    return all
      .toSorted((a, b) => a.expiresAtMs - b.expiresAtMs)
      .filter(({ file }, at, sorted) => sorted.findIndex((each) => each.file === file) === at);
  }
}
