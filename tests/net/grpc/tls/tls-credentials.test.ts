import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createCa, createCertificate } from "../../../../src/cli/shared/certificates.ts";
import { TlsCredentials } from "../../../../src/net/grpc/tls/tls-credentials.ts";

test("credentials tell when their files end, and an old certificate beside the CA does not count", async () => {
  const directory = mkdtempSync(join(tmpdir(), "raftkv-ends-"));
  using _ = { [Symbol.dispose]: () => rmSync(directory, { recursive: true }) };
  const ca = await createCa();
  const own = await createCertificate(ca, { commonName: "own", hosts: ["localhost"], validityDays: 10 });
  const old = await createCertificate(ca, { commonName: "old", hosts: [], validityDays: 1 });
  const files = { cert: join(directory, "cert"), key: join(directory, "key"), ca: join(directory, "ca") };
  writeFileSync(files.cert, own.cert);
  writeFileSync(files.key, own.key);
  writeFileSync(files.ca, old.cert + ca.cert);
  const { expiries } = new TlsCredentials(files, () => {});
  expect(
    expiries.map(({ file, expiresAtMs }) => [file, Math.round((expiresAtMs - Date.now()) / 86_400_000)]),
  ).toEqual([
    [files.cert, 10],
    [files.ca, 20 * 365],
  ]);
});
