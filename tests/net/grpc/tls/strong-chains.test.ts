import { X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { afterAll, expect, spyOn, test } from "bun:test";
import { verifyCertificateChain, type CertificateList } from "../../../../src/net/grpc/tls/tls-chain.ts";
import { HAS_OPENSSL, issueChain, type ChainProfile } from "./openssl-chains.ts";
import { needs } from "../../../needs.ts";
import { longTest } from "../../../long-test.ts";

const directory = mkdtempSync(`${tmpdir()}/raftkv-strong-chains-`);
afterAll(() => rmSync(directory, { recursive: true }));

function read(path: string): CertificateList {
  const texts = readFileSync(path, "utf8").match(/-----BEGIN CERT[^]*?END CERTIFICATE-----/g) ?? [];
  return texts.map((text) => new X509Certificate(text));
}

async function issue(profile: ChainProfile = {}) {
  const { cert, ca } = await issueChain(directory, profile);
  return { presented: read(cert), trusted: read(ca) };
}

function accepts(
  presented: CertificateList,
  trusted: CertificateList,
  libraryError: string | null = null,
): boolean {
  return (
    typeof verifyCertificateChain(
      presented,
      libraryError,
      { trustedCaCertificates: trusted, allowsWeak: false },
      "client",
    ) !== "string"
  );
}

needs("OpenSSL 3", HAS_OPENSSL).describe("a chain that was found strong", () => {
  test("is not verified a second time", async () => {
    const { presented, trusted } = await issue();
    using verify = spyOn(X509Certificate.prototype, "verify");
    expect([accepts(presented, trusted), accepts(presented, trusted)]).toEqual([true, true]);
    expect(verify).toHaveBeenCalledTimes(2);
  });

  longTest(
    "vouches for no other chain, no other CAs, and no handshake that the library refuses",
    async () => {
      const [own, weak] = [await issue(), await issue({ branch: { signature: "-sha1" } })];
      const trusted = [...own.trusted, ...weak.trusted];
      expect(accepts(own.presented, trusted)).toBeTrue();
      expect([accepts(weak.presented, trusted), accepts(weak.presented, trusted)]).toEqual([false, false]);
      expect(accepts(own.presented.slice(0, 1), trusted)).toBeFalse();
      expect(accepts(own.presented, weak.trusted)).toBeFalse();
      expect(accepts(own.presented, trusted, "CERT_REVOKED")).toBeFalse();
    },
  );
});
