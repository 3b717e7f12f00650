import { afterEach, expect, setSystemTime, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { RevocationIndex } from "../../src/auth/revocation-index.ts";
import { createCa, createCertificate } from "../../src/cli/shared/certificates.ts";
import { certificateIdOf, issuedAtMsOf } from "../../src/net/grpc/tls/certificate-id.ts";

const REVOKED_AT_MS = 1_900_000_000_500;

afterEach(() => setSystemTime());

async function issuedAt(ms: number, commonName: string): Promise<X509Certificate> {
  setSystemTime(ms);
  const { cert } = await createCertificate(await createCa(), { commonName, hosts: [], validityDays: 1 });
  return new X509Certificate(cert);
}

test.each([
  ["pây", -3_600_000, true],
  ["pây", 0, true],
  ["pây", 1, false],
  ["pay", -1, false],
])(
  "B16: after the name pây is revoked, a certificate of %s from %d ms later is revoked: %p",
  async (name, laterMs, isRevoked) => {
    const index = RevocationIndex.of([
      { id: "*", name: "p\xc3\xa2y", revokedAtMs: REVOKED_AT_MS, expiresAtMs: 0 },
    ]);
    expect(index.isRevoked(await issuedAt(REVOKED_AT_MS + laterMs, name))).toBe(isRevoked);
  },
);

test("B16: an id covers one certificate, whatever its signature", async () => {
  const [first, second] = [await issuedAt(REVOKED_AT_MS, "pay"), await issuedAt(REVOKED_AT_MS, "pay")];
  const index = RevocationIndex.of([
    { id: certificateIdOf(first), name: "pay", revokedAtMs: REVOKED_AT_MS, expiresAtMs: 0 },
  ]);
  const raw = Buffer.from(first.raw);
  raw.writeUInt8(raw.readUInt8(raw.length - 1) ^ 1, raw.length - 1);
  expect([first, new X509Certificate(raw), second].map((each) => index.isRevoked(each))).toEqual([
    true,
    true,
    false,
  ]);
});

test.each(["01", `524B${"7".repeat(28)}`])(
  "with the serial number %s, the validity tells the time of issue",
  (serialNumber) => {
    const validFrom = "Jan  8 15:00:00 2027 GMT";
    expect(issuedAtMsOf({ serialNumber, validFrom } as X509Certificate)).toBe(Date.parse(validFrom));
  },
);
