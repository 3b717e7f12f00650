/** Derives the initial state of a restored cluster from its backup. All restore methods share this code. */
import { createHmac } from "node:crypto";
import { AuthState, DUMMY_TOKEN_SIGNING_KEY } from "../../kv/auth/auth-state.ts";
import { clusterInfoAfter } from "../../kv/cluster-info.ts";
import type { KvState } from "../../kv/state/kv-state.ts";
import type { InitialServerState } from "../server-storage.ts";
import type { ServerIdentity } from "../identity.ts";
import type { SnapshotInfo } from "../snapshot/snapshot-stream.ts";

/** Returns what each server of a restored cluster starts with. The old cluster's member attributes and alarms are left out. */
export function restoredInitialState(
  { info: { position }, state }: { readonly info: Pick<SnapshotInfo, "position">; readonly state: KvState },
  { clusterId, members }: Pick<ServerIdentity, "clusterId" | "members">,
): Required<InitialServerState> {
  const auth = withDerivedTokenKey(state.auth, clusterId);
  // A standby's backup may contain a partly received copy of its source. Drop that, because the restored cluster is not
  // a standby.
  state.store.stagedStandbyChunks.clear();
  const clusterInfo = clusterInfoAfter("restore", state.clusterInfo);
  return {
    hardState: { currentTerm: position.term, votedFor: null, abstainsUntil: null },
    snapshot: { position, configuration: members, state: { ...state, auth, clusterInfo } },
  };
}

/**
 * Derives the new cluster's key for signing auth tokens, which is the same at all members.
 *
 * A token contains the auth revision at which its user's password was set. After a restore, revisions repeat, so a
 * different password may get the same revision. With the old signing key, an old token would be valid for that
 * password.
 */
export function withDerivedTokenKey(auth: AuthState, clusterId: string): AuthState {
  if (auth.tokenKey === null || auth.tokenKey === DUMMY_TOKEN_SIGNING_KEY) return auth;
  const { revision, users, roles, revocations } = auth;
  const tokenKey = createHmac("sha256", auth.tokenKey).update(`cluster ${clusterId}`).digest("base64url");
  return new AuthState({ revision, tokenKey, users, roles, revocations });
}
