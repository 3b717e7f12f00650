/**
 * Reads the users that a member knows at its start. A damaged file is corrected if one bit is wrong, or else replaced with the latest
 * users of the other members. If none answers, the member does not start: without its users it might serve clients that have not logged in.
 */
import { checkPeer } from "../../api/peer/peer-check.ts";
import { isDamage } from "../../base/errors.ts";
import { AuthState } from "../../engine/kv/auth/auth-state.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { nullIfExpected } from "../../engine/storage/rebuild/file-source.ts";
import type { Recovered } from "../../engine/storage/storage.ts";
import {
  correctedUsers,
  latestUsers,
  savedUsers,
  saveUsers,
  usersPath,
} from "../../engine/storage/users-file.ts";
import type { ServerProcess } from "../options.ts";
import { decodeUsers } from "./first-users.ts";

/** Rejects with RaftKvError. */
export async function usersAtStart(
  server: ServerProcess,
  fs: FileSystem,
  recovered: Recovered,
): Promise<AuthState> {
  const { stateDirectory } = server.options;
  const { identity } = recovered;
  // This server may have been down when authentication was enabled. A damaged file of another server must not stop it.
  const read = (): Promise<AuthState> =>
    latestUsers(fs, stateDirectory, identity.clusterId).catch(() => savedUsers(fs, stateDirectory, identity));
  try {
    return await read();
  } catch (error) {
    if (!isDamage(error)) throw error;
    const auth =
      (await correctedUsers(fs, stateDirectory, identity)) ?? (await usersOfOthers(server, recovered));
    if (auth === null) throw error;
    await saveUsers(fs, stateDirectory, identity, auth);
    const why = `${usersPath(stateDirectory, identity.serverId)} is written anew, because a users file was damaged`;
    server.metrics.repairs.record({ what: "state", why });
    return read();
  }
}

/** Resolves to null if no member returns its users. */
async function usersOfOthers(
  { trust, addresses }: ServerProcess,
  recovered: Recovered,
): Promise<AuthState | null> {
  const others = latestMembers(recovered).filter(({ id }) => id !== recovered.identity.serverId);
  const answers = await Promise.all(
    others.map(async (member) => {
      const address = addresses.reached(member);
      const check = await checkPeer(trust, address).catch(nullIfExpected);
      if (check === null || (check.authEnabled && check.users === "")) return [];
      // Without authentication, the users can wait for the log.
      return [check.authEnabled ? decodeUsers(check.users, address) : new AuthState()];
    }),
  );
  return answers.flat().toSorted((a, b) => b.revision - a.revision)[0] ?? null;
}

function latestMembers({ identity, snapshot, log }: Recovered): Configuration {
  const change = log.entries.findLast(({ payload }) => payload.kind === "configuration")?.payload;
  return change?.kind === "configuration"
    ? change.configuration
    : (snapshot?.configuration ?? identity.members);
}
