/** A certificate is a member's only for a reason that its holder cannot choose (B15). */
import { afterAll, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { belongsToMember, type MemberCertificateFacts } from "../../src/auth/member-certificates.ts";
import { createCa, createCertificate } from "../../src/cli/shared/certificates.ts";
import { issue, type Issued, type Profile } from "../harness/issued-certificates.ts";

const directory = mkdtempSync(join(tmpdir(), "raftkv-members-"));
afterAll(() => rmSync(directory, { recursive: true }));

const parsed = ({ certificate }: Issued) => new X509Certificate(certificate.toString("pem"));
const company = await issue(directory, "company", { isCa: true });
const forPeers = await issue(directory, "peers", { isCa: true, issuer: company });
const forStaff = await issue(directory, "staff", { isCa: true, issuer: company });
const leaf = async (name: string, profile: Profile = {}) =>
  parsed(await issue(directory, name, { issuer: company, ...profile }));
const [COMPANY, PEERS, STAFF] = [[parsed(company)], [parsed(forPeers)], [parsed(forStaff)]];

const ours = await createCa();
const OURS = [new X509Certificate(ours.cert)];
const ofRaftKv = async (hosts: string[]) =>
  new X509Certificate((await createCertificate(ours, { commonName: "x", hosts, validityDays: 1 })).cert);
const lookalike = await issue(directory, "lookalike", {
  isCa: true,
  issuer: company,
  commonName: "RaftKV CA 01234567",
});

const own = await leaf("etcd-peer");
const alice = await leaf("alice", { hosts: ["alice.example"] });
const SHARED_CA: MemberCertificateFacts = {
  own: [own],
  peerCas: COMPANY,
  clientCas: COMPANY,
  hosts: ["db1.example", "10.0.0.2", "kv-2.kv.default.svc"],
  allowedNames: [],
};

test.each<[string, X509Certificate, Partial<MemberCertificateFacts>]>([
  ["this member's own", own, {}],
  ["the renewal of this member's own", await leaf("etcd-peer"), {}],
  ["one for a member's name", await leaf("n", { hosts: ["db1.example"] }), {}],
  ["kubeadm's, with the member's IP address", await leaf("node2", { hosts: ["node2", "10.0.0.2"] }), {}],
  ["the chart's, with a wildcard", await leaf("raftkv-member", { hosts: ["*.kv.default.svc"] }), {}],
  ["one whose common name a flag allows", alice, { allowedNames: ["alice"] }],
  ["one whose host a flag allows", alice, { allowedNames: ["alice.example"] }],
  ["one of a CA that no client port trusts", alice, { clientCas: [] }],
  ["one of the peers' own intermediate CA", await leaf("n", { issuer: forPeers }), { peerCas: PEERS }],
  ["one of raftkv cert server", await ofRaftKv(["elsewhere"]), { peerCas: OURS, clientCas: OURS }],
])("B15: a member's certificate is %s", (_, certificate, facts) => {
  expect(belongsToMember(certificate, { ...SHARED_CA, ...facts })).toBe(true);
});

test.each<[string, X509Certificate, Partial<MemberCertificateFacts>]>([
  ["one of the CA that also signs clients", alice, {}],
  ["one for localhost, where no member is", await leaf("bob", { hosts: ["localhost", "127.0.0.1"] }), {}],
  ["one with a member's host only as its common name", await leaf("db1.example"), {}],
  ["one with a wildcard for another level", await leaf("web", { hosts: ["*.default.svc"] }), {}],
  ["one with the common name of a member, and other hosts", await leaf("etcd-peer", { hosts: ["x"] }), {}],
  ["one of the clients' intermediate CA", await leaf("bob", { issuer: forStaff }), { clientCas: STAFF }],
  ["one of the root above the clients' CA", alice, { clientCas: STAFF }],
  ["one of the clients' CA in a bundle", alice, { peerCas: [...PEERS, ...COMPANY] }],
  ["one of raftkv cert client", await ofRaftKv([]), { peerCas: OURS, clientCas: OURS }],
  ["one of an intermediate CA that is named like ours", await leaf("eve", { issuer: lookalike }), {}],
])("B15: no member's certificate is %s", (_, certificate, facts) => {
  expect(belongsToMember(certificate, { ...SHARED_CA, ...facts })).toBe(false);
});
