import { expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import {
  certificateMatchesRemoteAddress,
  type NameService,
} from "../../../../src/net/grpc/tls/tls-source.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";
import { issue } from "../../../harness/issued-certificates.ts";

const NAMES: NameService = {
  async lookUp(name) {
    if (name === "slow.test") await new Promise(() => {});
    if (!name.startsWith("a.")) throw new Error("no such name");
    return ["10.0.0.9", "10.0.0.1"];
  },
  reverseLookUp: async (address) => (address === "10.0.0.2" ? ["other.test", "B.peers.test."] : []),
};

test.each<[hosts: string[], source: string, expected: boolean]>([
  [[], "10.0.0.1", true],
  [["10.0.0.1"], "10.0.0.1", true],
  [["10.0.0.1"], "10.0.0.2", false],
  [["fe80::1"], "fe80::1%eth0", true],
  [["10.0.0.3", "missing.test", "slow.test", "a.test"], "10.0.0.1", true],
  [["missing.test", "a.test"], "10.0.0.2", false],
  [["b.peers.test"], "10.0.0.2", true],
  [["*.peers.test"], "10.0.0.2", true],
  [["*.peers.test"], "10.0.0.1", true],
  [["*.peers.test"], "10.0.0.3", false],
  [["*.others.test"], "10.0.0.1", false],
])("a certificate for %j is valid from %s: %p", async (hosts, source, expected) => {
  await using directory = await temporaryDirectory();
  const { certificate } = await issue(directory.path, "member", { hosts });
  const parsed = new X509Certificate(certificate.toString("pem"));
  expect(await certificateMatchesRemoteAddress(parsed, source, ["a.peers.test"], NAMES)).toBe(expected);
});
