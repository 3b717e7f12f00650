/** The `raftkv member` commands, which list and change the cluster's membership. */
import { leaderOf } from "../../../net/wire/leader-of.ts";
import type { MemberStatus } from "../../../net/wire/wire.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../shared/command.ts";
import { MEMBER_ARGUMENT, SERVER_ID_ARGUMENT } from "../../shared/options.ts";
import { successResult, UsageError } from "../../shared/result.ts";
import { renderTable, type Cell } from "../../shared/table.ts";
import { dialAddressReader, utf8TextReader } from "../../shared/values.ts";
import {
  fetchAndFormatMemberDetails,
  MEMBER_NAME_HEADINGS,
  memberNameCells,
  memberNameAndEtcdIdToJson,
  resolveServerId,
  resolveUnambiguousServerId,
} from "../../shared/named-member.ts";
import { peerUrlsReader } from "../../etcd/flag-values.ts";
import { addEtcdMember, hexToSignedId } from "./etcd-member.ts";
import { formatUrl } from "../../../base/config/peers.ts";
import { RaftKvError } from "../../../base/errors.ts";

export const memberListCommand = defineClientCommand({
  name: "member list",
  summary: "List the servers that belong to the cluster",
  defaultTimeoutSeconds: 5,
  async run({ frontend }) {
    const { clusterId, members } = await frontend.call("Status", {});
    const leaderId = leaderOf({ members });
    const rows = members.map((member) => memberRow(member, leaderId));
    const json = members.map(memberToJson);
    return successResult(renderTable(["ID", "ADDRESS", "VOTER", "STATE", ...MEMBER_NAME_HEADINGS], rows), {
      clusterId,
      leaderId,
      members: json,
    });
  },
});

function memberToJson(member: MemberStatus): object {
  const { id, address, voter, reachable } = member;
  return { id, address, voter, reachable, ...memberNameAndEtcdIdToJson(member) };
}

function memberRow(member: MemberStatus, leaderId: number | null): readonly Cell[] {
  const { id, address, voter, reachable } = member;
  const state = id === leaderId ? "leader" : "running";
  return [
    id,
    address,
    voter ? "yes" : "no",
    reachable ? state : { text: "unreachable", colour: "red" },
    ...memberNameCells(member),
  ];
}

export const memberAddCommand = defineClientCommand({
  name: "member add",
  summary: "Add a server on another machine to the cluster",
  details:
    'For "raftkv etcd", give a name and --peer-urls. The command prints the flags with which to start the new member. ' +
    "Otherwise, first start the server on its machine: raftkv --mode server --id ID --join ADDRESS. The command returns when the " +
    'server has the data and votes. On the frontend\'s own machine, "raftkv start-server ID" starts and adds a server.',
  arguments: { id: argument(utf8TextReader, `${SERVER_ID_ARGUMENT.help} With --peer-urls, its name`) },
  options: {
    at: option("HOST:PORT", dialAddressReader, "Address of the server. If not given, as config.ini says"),
    "non-voter": booleanFlag(
      'Let the server only receive the data, until "raftkv member promote" gives it a vote',
    ),
    "peer-urls": option("URLS", peerUrlsReader, 'The peer URLs of a member that "raftkv etcd" will run'),
    learner: booleanFlag("The name of --non-voter in etcdctl"),
  },
  defaultTimeoutSeconds: 60,
  examples: ["member add 3 --at 10.0.0.4:9001", "member add infra3 --peer-urls https://10.0.0.4:2380"],
  async run({ id: given, at, "peer-urls": urls, etcd, frontend, ...values }) {
    const nonVoter = values["non-voter"] || values.learner;
    if (urls !== null && at !== null) throw new UsageError("--at and --peer-urls exclude each other");
    if (urls !== null) return addEtcdMember(etcd, given, urls, nonVoter);
    const id = SERVER_ID_ARGUMENT.read(given, "without --peer-urls, ID");
    await frontend.call("AddMember", { id, address: at ?? "", nonVoter });
    const { text, json } = await fetchAndFormatMemberDetails(frontend, id);
    return successResult(`server ${id} is a ${nonVoter ? "non-voting " : ""}member now${text}`, {
      ok: true,
      id,
      voter: !nonVoter,
      ...json,
    });
  },
});

export const memberPromoteCommand = defineClientCommand({
  name: "member promote",
  summary: "Give a non-voting server a vote",
  arguments: { id: MEMBER_ARGUMENT },
  defaultTimeoutSeconds: 10,
  async run({ id: given, frontend }) {
    const id = await resolveServerId(frontend, given);
    await frontend.call("PromoteMember", { arg: id });
    const { text, json } = await fetchAndFormatMemberDetails(frontend, id);
    return successResult(`server ${id} has a vote now${text}`, { ok: true, id, ...json });
  },
});

export const memberUpdateCommand = defineClientCommand({
  name: "member update",
  summary: 'Change the peer URLs of a member that "raftkv etcd" runs',
  details: "Then restart the member with the new URLs in its flags.",
  arguments: { id: MEMBER_ARGUMENT },
  options: { "peer-urls": option("URLS", peerUrlsReader, "The new peer URLs") },
  defaultTimeoutSeconds: 10,
  examples: ["member update infra2 --peer-urls https://10.0.0.3:2380"],
  async run({ id: given, "peer-urls": urls, etcd, frontend }) {
    if (urls === null) throw new UsageError("--peer-urls is missing");
    const id = await resolveUnambiguousServerId(frontend, given);
    const { members } = await frontend.call("Status", {});
    const { etcdId, supervised } = members.find((member) => member.id === id) ?? {};
    if (supervised) {
      const what = `server ${id} is run by this frontend, which sets its address: nothing was changed`;
      throw new RaftKvError("failedPrecondition", what);
    }
    if (!etcdId)
      throw new RaftKvError("invalidArgument", `server ${id} has no etcd id in "raftkv member list"`);
    const peerURLs = urls.map(formatUrl);
    await etcd.call("Cluster/MemberUpdate", { ID: hexToSignedId(etcdId), peerURLs });
    const json = { ok: true, id, etcdId, peerUrls: peerURLs };
    return successResult(`server ${id} has the peer URLs ${peerURLs.join(",")} now`, json);
  },
});

export const memberRemoveCommand = defineClientCommand({
  name: "member remove",
  summary: "Remove a server from the cluster, also one that is lost for good",
  details:
    "The files of the server are kept. The frontend stops the server if it runs on the frontend's machine. Elsewhere, " +
    "stop it yourself.",
  arguments: { id: MEMBER_ARGUMENT },
  defaultTimeoutSeconds: 10,
  examples: ["member remove infra2", "member remove 8e9e05c52164694d", "member remove 2"],
  async run({ id: given, frontend }) {
    const id = await resolveUnambiguousServerId(frontend, given);
    const { text, json } = await fetchAndFormatMemberDetails(frontend, id);
    await frontend.call("RemoveMember", { arg: id });
    return successResult(`server ${id} is no longer a member${text}`, { ok: true, id, ...json });
  },
});
