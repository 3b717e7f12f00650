import { expect, test } from "bun:test";
import { CertificateExpiryMonitor } from "../../src/net/certificate-watch.ts";

const DAY_MS = 86_400_000;

test("a certificate is logged daily from 30 days before its end, at its end, and after each reload", () => {
  const credentials = { expiries: [{ file: "tls.crt", expiresAtMs: 40 * DAY_MS }] };
  const levels: string[] = [];
  const at = (level: string) => (): void => void levels.push(level);
  let nowMs = 0;
  const users = [{ tls: { credentials } }, { tls: null }, { tls: { credentials } }];
  const watch = new CertificateExpiryMonitor(
    users,
    { info: at("info"), warn: at("warn"), error: at("error") },
    () => nowMs,
  );
  const onDay = (day: number): string => {
    nowMs = day * DAY_MS;
    watch.check();
    return levels.splice(0).join();
  };
  expect([9, 11, 11.5, 39.9, 40.1, 40.2].map(onDay)).toEqual(["", "warn", "", "warn", "error", ""]);
  credentials.expiries = [{ file: "tls.crt", expiresAtMs: 50 * DAY_MS }];
  expect(onDay(40.3)).toBe("warn");
  credentials.expiries = [{ file: "tls.crt", expiresAtMs: 141 * DAY_MS }];
  expect([41, 41].map(onDay)).toEqual(["info", ""]);
  expect(watch.earliestExpiry).toEqual({ file: "tls.crt", secondsLeft: 100 * 86_400 });
  expect(watch.metrics()[0]?.samples).toEqual([[{ file: "tls.crt" }, 141 * 86_400]]);
});
