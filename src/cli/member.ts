/** `raftkv member …`: which servers belong to the cluster. */
import { FrontendClient } from "./client/frontend-client.ts";
import { leaderOf } from "../net/wire/leader-of.ts";
import type { MemberStatus } from "../net/wire/wire.ts";
import { clientCommand } from "./shared/client-command.ts";
import { flag, option } from "./shared/command.ts";
import { SERVER_ID } from "./shared/options.ts";
import { done } from "./shared/result.ts";
import { renderTable, type Cell } from "./shared/table.ts";
import { reachableAddress } from "./shared/values.ts";

export const memberListCommand = clientCommand({
  name: "member list",
  summary: "List the servers that belong to the cluster",
  timeoutSeconds: 5,
  async run({ address, timeout }) {
    using frontend = new FrontendClient(address, timeout);
    const { clusterId, members } = await frontend.call("Status", {});
    const leaderId = leaderOf({ members });
    const rows = members.map((member) => memberRow(member, leaderId));
    const json = members.map(({ id, address: at, voter, reachable }) => ({
      id,
      address: at,
      voter,
      reachable,
    }));
    return done(renderTable(["ID", "ADDRESS", "VOTER", "STATE"], rows), {
      clusterId,
      leaderId,
      members: json,
    });
  },
});

function memberRow(
  { id, address, voter, reachable }: MemberStatus,
  leaderId: number | null,
): readonly Cell[] {
  const state = id === leaderId ? "leader" : "running";
  return [id, address, voter ? "yes" : "no", reachable ? state : { text: "unreachable", colour: "red" }];
}

export const memberAddCommand = clientCommand({
  name: "member add",
  summary: "Add a server on another machine to the cluster",
  details:
    "First start the server on its machine: raftkv --mode server --id ID --join ADDRESS. The command returns when the " +
    'server has the data and votes. On the frontend\'s own machine, "raftkv start-server ID" starts and adds a server.',
  arguments: { id: SERVER_ID },
  options: {
    at: option("HOST:PORT", reachableAddress, "Address of the server. If not given, as config.ini says"),
    "non-voter": flag('Let the server only receive the data, until "raftkv member promote" gives it a vote'),
  },
  timeoutSeconds: 60,
  examples: ["member add 3 --at 10.0.0.4:9001"],
  async run({ id, at, "non-voter": nonVoter, address, timeout }) {
    using frontend = new FrontendClient(address, timeout);
    await frontend.call("AddMember", { id, address: at ?? "", nonVoter });
    return done(`server ${id} is a ${nonVoter ? "non-voting " : ""}member now`, {
      ok: true,
      id,
      voter: !nonVoter,
    });
  },
});

export const memberPromoteCommand = clientCommand({
  name: "member promote",
  summary: "Give a non-voting server a vote",
  arguments: { id: SERVER_ID },
  timeoutSeconds: 10,
  async run({ id, address, timeout }) {
    using frontend = new FrontendClient(address, timeout);
    await frontend.call("PromoteMember", { arg: id });
    return done(`server ${id} has a vote now`, { ok: true, id });
  },
});

export const memberRemoveCommand = clientCommand({
  name: "member remove",
  summary: "Remove a server from the cluster, also one that is lost for good",
  details:
    "The files of the server are kept. The frontend stops the server if it runs on the frontend's machine. Elsewhere, " +
    "stop it yourself.",
  arguments: { id: SERVER_ID },
  timeoutSeconds: 10,
  async run({ id, address, timeout }) {
    using frontend = new FrontendClient(address, timeout);
    await frontend.call("RemoveMember", { arg: id });
    return done(`server ${id} is no longer a member`, { ok: true, id });
  },
});
