/** etcd 3.7.4 accepts and refuses the same chains as client certificates. */
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { afterAll, afterEach, expect } from "bun:test";
import type { CertificateFiles } from "../../../../src/base/config/tls.ts";
import { closeAll } from "../serving.ts";
import { curve, HAS_OPENSSL, issueChain, pss, rsa, type ChainProfile } from "./openssl-chains.ts";
import { serveWith, verdictsOn } from "./verdicts.ts";
import { longTest } from "../../../long-test.ts";
import { needs } from "../../../needs.ts";

const directory = mkdtempSync(`${tmpdir()}/raftkv-algorithms-`);
const RSA = { key: rsa(1024) };
const HUGE = { key: `${rsa(8200)} -pkeyopt rsa_keygen_primes:5` };
const SHA_1 = { signature: "-sha1" };
const SETTING = "--allow-weak-certificates";

afterAll(() => rmSync(directory, { recursive: true }));
afterEach(closeAll);

needs("OpenSSL 3", HAS_OPENSSL).describe.each([
  ["that the TLS library verifies", "serverAuth,clientAuth"],
  ["with anyExtendedKeyUsage", "anyExtendedKeyUsage"],
])("a chain %s", (_title, usage) => {
  longTest.each<[string, ChainProfile]>([
    ["SHA-1 in the root's own signature", { root: SHA_1 }],
    ["MD5 in the root's own signature", { root: { ...RSA, signature: "-md5" } }],
    ["RSA with 1024 bits and SHA-512", { root: RSA, branch: RSA, leaf: { ...RSA, signature: "-sha512" } }],
    ["RSA-PSS", { branch: RSA, leaf: { signature: pss("sha384") } }],
    [
      "other curves of NIST",
      { root: { key: curve("P-224") }, branch: { key: curve("P-521") }, leaf: { key: curve("P-384") } },
    ],
    ["Ed25519", { branch: { key: "ED25519" }, leaf: { key: "ED25519" } }],
  ])("is accepted with %s", async (_, profile) => {
    expect(await verdictsOn(await issueChain(directory, profile, usage))).toEqual(["accepted", "accepted"]);
  });

  longTest.each<[string, ChainProfile]>([
    ['"CN=leaf" is signed with sha1WithRSAEncryption', { branch: RSA, leaf: SHA_1 }],
    ['"CN=branch" is signed with ecdsa-with-SHA1', { branch: SHA_1 }],
    ['"CN=leaf" is signed with ecdsa-with-SHA224', { leaf: { signature: "-sha224" } }],
    ['"CN=root" has an RSA key of 512 bits', { root: { key: rsa(512) } }],
    ['"CN=branch" has an RSA key of 1016 bits', { branch: { key: rsa(1016) } }],
    ['"CN=leaf" has an RSA key of 1016 bits', { leaf: { key: rsa(1016) } }],
    ["an exponent", { root: { key: `${rsa(1024)} -pkeyopt rsa_keygen_pubexp:4294967297` } }],
    ["a compressed", { branch: { isCompressed: true } }],
  ])("needs the setting: %s", async (cause, profile) => {
    const files = await issueChain(directory, profile, usage);
    for (const verdict of await verdictsOn(files))
      expect(verdict).toMatch(new RegExp(`${cause}.*${SETTING}`));
    expect(await verdictsOn(files, { allowsWeak: true })).toEqual(["accepted", "accepted"]);
  });

  longTest.each<[string, ChainProfile]>([
    ["md5WithRSAEncryption", { branch: RSA, leaf: { signature: "-md5" } }],
    ["RSA-PSS", { branch: RSA, leaf: { signature: pss("sha256", "max") } }],
    ["dsa_with_SHA256", { root: { key: "DSA" } }],
    ["ED448", { root: { key: "ED448" } }],
    ["curve", { branch: { key: curve("secp256k1") } }],
    ["curve", { root: { key: curve("P-192") } }],
  ])("is refused with and without the setting: %s", async (cause, profile) => {
    const files = await issueChain(directory, profile, usage);
    for (const verdict of [
      ...(await verdictsOn(files)),
      ...(await verdictsOn(files, { allowsWeak: true })),
    ]) {
      expect(verdict).toContain(cause);
      expect(verdict).not.toContain(SETTING);
    }
  });
});

/** Resolves to what openssl prints about a connection with one request. */
async function request(
  port: number,
  { cert, key }: CertificateFiles,
  ...flags: readonly string[]
): Promise<string> {
  const own = [
    "-cert",
    cert,
    "-cert_chain",
    `${directory}/branch.crt`,
    "-key",
    key,
    "-cipher",
    "DEFAULT@SECLEVEL=0",
  ];
  const { stdout } = Bun.spawn(
    ["openssl", "s_client", "-connect", `127.0.0.1:${port}`, "-ign_eof", ...own, ...flags],
    {
      stdin: Buffer.from("GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"),
      stderr: "ignore",
    },
  );
  return stdout.text();
}

needs("OpenSSL 3", HAS_OPENSSL).describe("a port", () => {
  longTest.each(["-tls1_2", "-tls1_3"])(
    "offers no session that would outlast a client's certificates: %s",
    async (version) => {
      const files = await issueChain(directory, {});
      const [port, session] = [serveWith(files), `${directory}/session${version}`];
      expect(await request(port, files, version, "-sess_out", session)).toContain("HTTP/1.1 ");
      const resume = existsSync(session) ? ["-sess_in", session] : [];
      const output = await request(port, files, version, ...resume);
      expect(output).toMatch(/New, TLS.*HTTP\/1.1/s);
      expect(output).not.toContain("needs a client certificate");
    },
  );

  longTest.each(["-tls1_2", "-tls1_3"])(
    "resumes a session if it asks for no certificate: %s",
    async (version) => {
      const files = await issueChain(directory, {});
      const [port, session] = [serveWith(files, {}, false), `${directory}/resumed${version}`];
      await request(port, files, version, "-sess_out", session);
      expect(await request(port, files, version, "-sess_in", session)).toMatch(/Reused, TLS.*HTTP\/1.1 200/s);
    },
  );

  longTest("refuses SHA-1 in the handshake, unless weak certificates are allowed", async () => {
    const files = await issueChain(directory, { leaf: RSA });
    const flags = ["-tls1_2", "-client_sigalgs", "RSA+SHA1"];
    expect(await request(serveWith(files), files, ...flags)).toContain("needs a client certificate");
    expect(await request(serveWith(files, { allowsWeak: true }), files, ...flags)).toMatch(
      /HTTP\/1.1 (?!403)/,
    );
  });

  longTest("does not judge the signature on an intermediate CA that it trusts", async () => {
    const files = await issueChain(directory, { branch: SHA_1 });
    expect(await verdictsOn({ ...files, ca: `${directory}/branch.crt` })).toEqual(["accepted", "accepted"]);
  });

  longTest("accepts more than 8192 bits only in a trusted CA", async () => {
    expect(await verdictsOn(await issueChain(directory, { root: HUGE }))).toEqual(["accepted", "accepted"]);
    for (const verdict of await verdictsOn(await issueChain(directory, { branch: HUGE })))
      expect(verdict).toContain("8200 bits");
  });
});
