import { expect, test } from "bun:test";
import { AsnConvert } from "@peculiar/asn1-schema";
import { CertificateList } from "@peculiar/asn1-x509";
import { parseRevocationLists } from "../../../../src/net/grpc/tls/revoked-serials.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";
import { issue, revocationList } from "../../../harness/issued-certificates.ts";
import { longTest } from "../../../long-test.ts";

async function listRevoking(serialNumber: string): Promise<Buffer> {
  await using directory = await temporaryDirectory();
  const issued = await issue(directory.path, "ca", { isCa: true, serialNumber });
  return await revocationList(issued, [issued]);
}

test("all revocation lists of a DER file count, and a truncated one is refused", async () => {
  const file = Buffer.concat([await listRevoking("7abc"), await listRevoking("00f1")]);
  expect(parseRevocationLists(file)).toEqual([
    { issuer: "ca", serials: new Set(["7ABC"]) },
    { issuer: "ca", serials: new Set(["F1"]) },
  ]);
  expect(() => parseRevocationLists(file.subarray(0, -1))).toThrow("damaged");
  expect(() => parseRevocationLists(Buffer.alloc(0))).toThrow("damaged");
});

longTest("a revocation list may have thousands of entries", async () => {
  const list = AsnConvert.parse(await listRevoking("7abc"), CertificateList);
  const entries = list.tbsCertList.revokedCertificates ?? [];
  list.tbsCertList.revokedCertificates = Array.from({ length: 4000 }, () => [...entries]).flat();
  const file = Buffer.from(AsnConvert.serialize(list));
  expect(parseRevocationLists(file)).toEqual([{ issuer: "ca", serials: new Set(["7ABC"]) }]);
});
