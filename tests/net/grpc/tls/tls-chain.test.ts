/** Chains of certificates, as a port and a client judge them. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, afterEach, expect, test } from "bun:test";
import { ExtendedKeyUsageExtension, Extension, KeyUsageFlags } from "../../../../src/cli/shared/x509.ts";
import { RevocationList } from "../../../../src/net/grpc/tls/tls-admission.ts";
import { issue, revocationList, type Issued, type Profile } from "../../../harness/issued-certificates.ts";
import { closeAll } from "../serving.ts";
import { longTest } from "../../../long-test.ts";
import { verdictsOn } from "./verdicts.ts";

const directory = mkdtempSync(join(tmpdir(), "raftkv-chain-"));
let files = 0;

afterAll(() => rmSync(directory, { recursive: true }));
afterEach(closeAll);

const newCa = (profile: Profile = {}): Promise<Issued> =>
  issue(directory, `ca${files++}`, { isCa: true, ...profile });

const newLeaf = (issuer: Issued, profile: Profile = {}): Promise<Issued> =>
  issue(directory, `leaf${files++}`, { issuer, hosts: ["127.0.0.1"], ...profile });

/** Resolves to "accepted" or the error, first with `leaf` at the client and then with it at the server. */
async function verdicts(
  trusted: readonly Issued[],
  leaf: Issued,
  revoked?: RevocationList,
): Promise<readonly string[]> {
  const ca = join(directory, `trusted${files++}`);
  await Bun.write(ca, trusted.map(({ certificate }) => certificate.toString("pem")).join("\n"));
  return verdictsOn({ ca, cert: leaf.path, key: leaf.path }, { revoked });
}

function both(text: string): readonly string[] {
  return [expect.stringContaining(text), expect.stringContaining(text)];
}

const der = (tag: number, ...parts: readonly Buffer[]): Buffer => {
  const content = Buffer.concat(parts);
  return Buffer.concat([Buffer.of(tag, content.length), content]);
};
const network = (first: number): Buffer => der(0x87, Buffer.of(first, 0, 0, 0, 255, 0, 0, 0));
const domain = (name: string): Buffer => der(0x82, Buffer.from(name));

function constraints(list: "permits" | "excludes", ...bases: readonly Buffer[]): Profile {
  const subtrees = der(list === "permits" ? 0xa0 : 0xa1, ...bases.map((base) => der(0x30, base)));
  return { extensions: [new Extension("2.5.29.30", true, new Uint8Array(der(0x30, subtrees)))] };
}

const extension = (oid: string, value: Buffer): Profile => ({
  extensions: [new Extension(oid, false, new Uint8Array(value))],
});
const usage = (id: string): Profile => ({ extensions: [new ExtendedKeyUsageExtension([id])] });
const ANY = usage("2.5.29.37.0");
const withHost = (host: string): Profile => ({ hosts: ["127.0.0.1", host] });

const LOOPBACK = constraints("permits", network(127));
/** The TLS library refuses every chain below such a root, so tls-chain.ts judges it. */
const LOOPBACK_WITH_ANY_USAGE = { extensions: [LOOPBACK, ANY].flatMap(({ extensions = [] }) => extensions) };

longTest.each<[string, Profile, Profile, string]>([
  ["an address that the CA permits", {}, {}, "accepted"],
  ["an address that it does not permit", {}, withHost("10.0.0.1"), "do not allow"],
  ["an address of the other family", {}, withHost("::1"), "do not allow"],
  ["an excluded address", constraints("excludes", network(127)), {}, "do not allow"],
  ["a permitted host", constraints("permits", domain("a.test")), withHost("X.a.test"), "accepted"],
  [
    "a host that only ends alike",
    constraints("permits", domain("a.test")),
    withHost("xa.test"),
    "do not allow",
  ],
  [
    "a wildcard for an excluded host",
    constraints("excludes", domain("x.a.test")),
    withHost("*.a.test"),
    "do not allow",
  ],
  ["anyExtendedKeyUsage in the leaf", {}, ANY, "accepted"],
  ["anyExtendedKeyUsage in the CA", ANY, {}, "accepted"],
  ["any usage below a CA for signing code", usage("1.3.6.1.5.5.7.3.3"), ANY, "extended key usage lacks"],
  ["an expired leaf", {}, { isExpired: true }, "has expired"],
  ["an expired CA", { isExpired: true }, {}, "has expired"],
  ["an issuer that is no CA", { isCa: false }, {}, "no CA"],
  ["a CA that may not sign certificates", { usage: KeyUsageFlags.digitalSignature }, {}, "no CA"],
  [
    "an unknown critical extension",
    {},
    { extensions: [new Extension("1.2.3.4", true, Uint8Array.of(5, 0))] },
    "unknown critical",
  ],
])("%s", async (_, branch, leaf, verdict) => {
  for (const root of [LOOPBACK, LOOPBACK_WITH_ANY_USAGE])
    expect(await verdictsBelow(root, branch, leaf)).toEqual(both(verdict));
});

async function verdictsBelow(top: Profile, branch: Profile, leaf: Profile = {}) {
  const root = await newCa(top);
  return verdicts([root], await newLeaf(await newCa({ issuer: root, ...branch }), leaf));
}

test("only the TLS library can accept a chain with a constraint on the subject", async () => {
  const everySubject = der(0xa4, der(0x30));
  const permitting = constraints("permits", everySubject);
  expect(await verdictsBelow(LOOPBACK, permitting)).toEqual(both("accepted"));
  expect(await verdictsBelow(LOOPBACK, constraints("excludes", everySubject))).toEqual(
    both("name constraints"),
  );
  expect(await verdictsBelow(LOOPBACK_WITH_ANY_USAGE, permitting)).toEqual(both("cannot be checked"));
});

test("a chain that is longer than its root allows is refused", async () => {
  const root = await newCa({ ...LOOPBACK, maxPathLength: 0 });
  expect(await verdicts([root], await newLeaf(root))).toEqual(both("accepted"));
  expect(await verdicts([root], await newLeaf(await newCa({ issuer: root })))).toEqual(both("path length"));
});

test("a server with any usage must still have the name that is called", async () => {
  const root = await newCa();
  const leaf = await newLeaf(root, { ...ANY, hosts: ["127.0.0.2"] });
  expect(await verdicts([root], leaf)).toEqual(["accepted", expect.stringContaining("does not match")]);
});

test("an old and a new CA may have one name, and a third with that name is not trusted", async () => {
  const name = { commonName: "etcd-ca" };
  const [old, current, forged] = [await newCa(name), await newCa(name), await newCa(name)];
  for (const issuer of [old, current])
    expect(await verdicts([old, current], await newLeaf(issuer))).toEqual(both("accepted"));
  expect(await verdicts([old, current], await newLeaf(forged))).toEqual(both("not signed by a trusted CA"));
});

test.each([{}, ANY])("a revoked leaf does not revoke the CAs with its serial number", async (profile) => {
  const first = { serialNumber: "01" };
  const root = await newCa(first);
  const branch = await newCa({ issuer: root, ...first });
  const path = join(directory, "crl");
  for (const issuer of [root, branch]) {
    const [revoked, other] = [
      await newLeaf(issuer, { ...profile, ...first }),
      await newLeaf(issuer, profile),
    ];
    await Bun.write(path, await revocationList(issuer, [revoked]));
    expect(await verdicts([root, issuer], revoked, new RevocationList(path))).toEqual(both("is revoked"));
    expect(await verdicts([root, issuer], other, new RevocationList(path))).toEqual(both("accepted"));
  }
  await Bun.write(path, await revocationList(root, [branch]));
  expect(await verdicts([root], await newLeaf(branch, profile), new RevocationList(path))).toEqual(
    both("is revoked"),
  );
});

test("any other refusal of the TLS library stands, unless weak certificates are allowed", async () => {
  // The leaf names another key id than its CA has.
  const root = await newCa(extension("2.5.29.14", der(0x04, Buffer.of(1))));
  const { path } = await newLeaf(root, extension("2.5.29.35", der(0x30, der(0x80, Buffer.of(2)))));
  const paths = { ca: root.path, cert: path, key: path };
  expect(await verdictsOn(paths)).toEqual(both("--allow-weak-certificates"));
  expect(await verdictsOn(paths, { allowsWeak: true })).toEqual(both("accepted"));
});

test("the CAs of a chain may come in any order, and twice", async () => {
  const root = await newCa();
  const upper = await newCa({ issuer: root });
  const lower = await newCa({ issuer: upper });
  const leaf = await newLeaf(lower);
  const cert = join(directory, "unordered");
  await Bun.write(
    cert,
    [leaf, leaf, root, upper, await newCa(), lower]
      .map(({ certificate }) => certificate.toString("pem"))
      .join("\n"),
  );
  expect(await verdictsOn({ ca: root.path, cert, key: leaf.path })).toEqual(both("accepted"));
});

test("as in Go, name constraints do not concern the common name", async () => {
  const root = constraints("permits", network(127), domain("a.test"));
  expect(await verdictsBelow(root, {}, { commonName: "john.doe" })).toEqual(both("accepted"));
});

test.each(["expired", "untrusted", "other"] as const)(
  "a file may list an %s CA before the right one with the same name",
  async (kind) => {
    const root = await newCa();
    const profile = { issuer: root, commonName: "branch" };
    const right = await newCa(profile);
    const differences = {
      expired: { keyOf: right, isExpired: true },
      untrusted: { keyOf: right, issuer: await newCa() },
      other: {},
    };
    const wrong = await newCa({ ...profile, ...differences[kind] });
    expect(await verdicts([root], await newLeaf({ ...right, chain: wrong.chain + right.chain }))).toEqual(
      both("accepted"),
    );
    expect(await verdicts([root], await newLeaf({ ...right, chain: wrong.chain }))).toEqual(
      both(kind === "expired" ? "has expired" : "not signed by a trusted CA"),
    );
  },
);
