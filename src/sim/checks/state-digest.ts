/**
 * Computes the digests with which the simulator and tests compare states. Their format may change at any time, unlike
 * the hash in kv/state/state-hash.ts.
 */
import { hash } from "node:crypto";
import type { AuthState } from "../../engine/kv/auth/auth-state.ts";
import { encodeClusterInfo } from "../../engine/kv/cluster-info.ts";
import type { Leases } from "../../engine/kv/leases.ts";
import type { KvState } from "../../engine/kv/state/kv-state.ts";
import { FULL_KEY_RANGE, type RevisionStore } from "../../engine/kv/store/revision-store.ts";

/**
 * Returns a digest of the whole state: the applied index, the revision, the compacted revision and a hash of each
 * component, joined by "-". Cached responses for the log indexes in `lostAnswers` are left out.
 */
export function stateDigest(
  { appliedIndex, store, retryWindow, auth, clusterInfo }: KvState,
  lostAnswers: ReadonlySet<number> = new Set(),
): string {
  const { lastWriteByRequestId, calls, sessions } = retryWindow.frozenCopy();
  return [
    appliedIndex,
    store.revision,
    store.compactedRevision,
    keysDigest(store),
    leasesDigest(store.leases),
    digestOf(lastWriteByRequestId),
    digestOf(
      Array.from(calls, ([name, { routerId, routerCall, logIndex, answer }]) => [
        name,
        { routerId, routerCall, logIndex, answer: lostAnswers.has(logIndex) ? null : answer },
      ]),
    ),
    digestOf(sessions),
    authDigest(auth),
    digestOf(encodeClusterInfo(clusterInfo)),
  ].join("-");
}

/** Returns a digest of the leases that ignores their order, which etcd's files do not keep. */
export function leasesDigest(leases: Leases): string {
  const lines = Array.from(leases.all(), (each) => `${each.id} ${each.ttlSeconds} ${each.remainingSeconds}`);
  return digestOf(lines.toSorted());
}

/** Returns a digest of the users and roles that ignores the order in which they were added. */
export function authDigest({ revision, tokenKey, users, roles, revocations }: AuthState): string {
  const lines = [
    ...revocations.map(({ id, name, revokedAtMs, expiresAtMs }) => [
      "revoked",
      id,
      name,
      revokedAtMs,
      expiresAtMs,
    ]),
    ...Array.from(users, ([name, user]) => [
      "user",
      name,
      user.passwordHash,
      user.passwordRevision,
      user.roles,
    ]),
    ...Array.from(roles, ([name, all]) => [
      "role",
      name,
      all.map(({ range, access }) => [range.start, range.end, access]),
    ]),
  ];
  return digestOf([revision, tokenKey, ...lines.map((line) => JSON.stringify(line)).toSorted()]);
}

function keysDigest(store: RevisionStore): string {
  const versions = [...store.versionsAt(FULL_KEY_RANGE, store.writer.revisionIfCommitted)].filter(
    (each) => each !== null,
  );
  return digestOf(
    versions.map(({ key, valueLength, valueChecksum, createRevision, modRevision, version, lease }) => {
      return [key, valueLength, valueChecksum, createRevision, modRevision, version, `${lease}`];
    }),
  );
}

/** Hashes the items as JSON, which keeps lone surrogates distinct. UTF-8 would map them all to one character. */
function digestOf(items: Iterable<unknown>): string {
  return hash("sha256", JSON.stringify([...items]), "hex").slice(0, 16);
}
