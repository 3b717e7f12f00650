/** `raftkv member add NAME --peer-urls URLS`. As in etcd, the member is added first, and started afterwards. */
import { formatUrl, type ServerUrl } from "../../../base/config/peers.ts";
import { RaftKvError } from "../../../base/errors.ts";
import type { EtcdClient } from "../../../client/commands/etcd-client.ts";
import { successResult, UsageError, type FinishedCommand } from "../../shared/result.ts";
import { shellEscape } from "../../../health/command-text.ts";

/** Matches member names that are printable, and have none of the separators of --initial-cluster. */
const MEMBER_NAME_PATTERN = /^[^,=\s\p{C}]{1,253}$/u;

/**
 * Adds a member. Stdout gets only the flags with which to start the new member, so that a script can pass them to
 * `raftkv etcd`. Rejects with UsageError or RaftKvError.
 */
export async function addEtcdMember(
  etcd: EtcdClient,
  name: string,
  urls: readonly ServerUrl[],
  isLearner: boolean,
): Promise<FinishedCommand> {
  if (!MEMBER_NAME_PATTERN.test(name)) {
    throw new UsageError('the name must have 1 to 253 printable characters, without spaces, "," and "="');
  }
  const before = await etcd.call("Cluster/MemberList", {});
  if (before.members.some((each) => each.name === name)) {
    throw new RaftKvError(
      "failedPrecondition",
      `a member is already named ${name}: remove it first, or choose another name`,
    );
  }
  const peerURLs = urls.map(formatUrl);
  const { member, members } = await etcd.call("Cluster/MemberAdd", { peerURLs, isLearner });
  const cluster = members.flatMap((each) => {
    // An existing member that has never started has no name, so its id is used instead. Any name works, because the new
    // member reads only its peers' URLs from --initial-cluster.
    const known = MEMBER_NAME_PATTERN.test(each.name) ? each.name : signedIdToHex(each.ID);
    return each.peerURLs.map((url) => `${each.ID === member?.ID ? name : known}=${url}`);
  });
  const flags = [
    `--name=${name}`,
    `--initial-cluster=${cluster.join(",")}`,
    `--initial-advertise-peer-urls=${peerURLs.join(",")}`,
    "--initial-cluster-state=existing",
  ];
  const etcdId = member ? signedIdToHex(member.ID) : null;
  const stderr = [
    `added ${name} with the etcd id ${etcdId}`,
    'Start "raftkv etcd" with these flags, an empty --data-dir, and its own --listen-peer-urls, client URLs and certificates.',
    isLearner ? `Then give it a vote: raftkv member promote ${etcdId}` : "It votes when it has caught up.",
  ].join("\n");
  const json = { ok: true, name, etcdId, learner: isLearner, flags };
  return successResult(flags.map(shellEscape).join(" "), json, stderr);
}

export function hexToSignedId(etcdId: string): string {
  return BigInt.asIntN(64, BigInt(`0x${etcdId}`)).toString();
}

export function signedIdToHex(signedId: string): string {
  return BigInt.asUintN(64, BigInt(signedId)).toString(16);
}
