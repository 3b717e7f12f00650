import { basename, dirname } from "node:path";
import { RaftKvError } from "../../../base/errors.ts";
import { decodeWtf8 } from "../../../base/text.ts";
import type { FrontendClient } from "../../../client/commands/frontend-client.ts";
import { integerReader } from "../../../base/config/value-reader.ts";
import { MAX_MEMBERS } from "../../../engine/raft/configuration.ts";
import type { MemberStatus } from "../../../net/wire/wire.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag } from "../../shared/command.ts";
import { refuseOtherClusterInEtcdctlVariables } from "../../shared/connection/etcdctl-variables.ts";
import { UsageError } from "../../shared/result.ts";
import { confirmAtTerminal } from "../../shared/terminal.ts";
import { pluralize } from "../../../base/format.ts";

export const newClusterCommand = defineClientCommand({
  name: "new-cluster",
  summary: "Create a cluster of servers on the frontend's machine",
  details:
    "The frontend starts the servers and supervises them. If there is a cluster already, the command fails, unless " +
    "--set-aside or --erase is given. Then that cluster is stopped, and the new one has only its users and roles.",
  arguments: {
    servers: argument(
      integerReader(1, MAX_MEMBERS),
      "Number of servers. 3 survive the failure of one, 5 of two",
    ),
  },
  options: {
    "set-aside": booleanFlag("Stop the present cluster, and keep its files. At a terminal, this asks first"),
    erase: booleanFlag("Stop the present cluster, and ERASE ALL ITS DATA"),
    yes: booleanFlag("Do not ask"),
  },
  // Ignore etcdctl's variables by default: --erase is meant for a frontend, and must not hit the cluster in
  // ETCDCTL_ENDPOINTS.
  usesEtcdctlVariables: ({ given }) => "endpoints" in given,
  otherVariables: "onlyRaftKv",
  async checkBeforeConnecting({ erase, "set-aside": setsAside, given }, { addresses }) {
    if (!erase && !setsAside) return;
    await refuseOtherClusterInEtcdctlVariables(given);
    if (addresses.length > 1)
      throw new UsageError(
        `this would replace the cluster of any of ${addresses.join(", ")}: give one --address`,
      );
  },
  defaultTimeoutSeconds: 20,
  examples: ["new-cluster 3"],
  async run({ servers, erase, "set-aside": setsAside, yes, address, frontend }) {
    if (erase && setsAside) throw new UsageError("--set-aside and --erase exclude each other");
    let oldFiles: string | null = null;
    if (erase) {
      await frontend.call("EraseCluster", { arg: servers });
    } else {
      const present = await fetchExistingMembers(frontend, setsAside);
      if (present !== null && !setsAside) throw clusterExistsError(present);
      if (present !== null && !yes) confirmAtTerminal(replaceClusterPrompt(address, present, servers));
      oldFiles = decodeWtf8((await frontend.call("NewCluster", { arg: servers })).value) || null;
    }
    const running = `a cluster of ${pluralize(servers, "server")} is running`;
    const output = {
      stdout: oldFiles === null ? running : `${running}\nthe data of the previous cluster is in ${oldFiles}`,
      stderr: oldFiles === null ? null : rollbackInstructions(oldFiles),
      json: { ok: true, servers, oldFiles },
    };
    return { kind: "done", exitCode: 0, output };
  },
});

/**
 * Resolves to the members of the frontend's cluster, or to null if the frontend has no cluster. If the cluster is still
 * starting and `mayBeStarting` is set, resolves to an empty list instead of rejecting.
 */
async function fetchExistingMembers(
  frontend: FrontendClient,
  mayBeStarting: boolean,
): Promise<readonly MemberStatus[] | null> {
  const cluster = await frontend.call("Status", {}).catch((error: unknown) => {
    if (!(error instanceof RaftKvError)) throw error;
    if (error.code === "noCluster") return null;
    const isChanging = Object(error.cause).changing === true;
    if (mayBeStarting && isChanging) return { memberId: undefined, members: [] };
    throw error;
  });
  if (cluster?.memberId === undefined) return cluster?.members ?? null;
  throw new RaftKvError("failedPrecondition", "this is a member of a cluster: only a frontend creates one");
}

function clusterExistsError(members: readonly MemberStatus[]): RaftKvError {
  const { length } = members;
  const isStopped = members.every(({ supervised, server }) => supervised && server === null);
  const start = isStopped
    ? `to start it with its data, run the frontend again with "--start ${length}"; `
    : "";
  const replace = "to replace it by an empty one, give --set-aside, which keeps its files, or --erase";
  return new RaftKvError("failedPrecondition", `there is a cluster of ${length} already: ${start}${replace}`);
}

function replaceClusterPrompt(address: string, present: readonly MemberStatus[], servers: number): string {
  const counts = present.flatMap(({ server }) => server?.keys ?? []);
  const keys = Math.max(...counts);
  const content = counts.length === 0 ? "" : ` with ${pluralize(keys, "key")}`;
  return [
    `${address} has a cluster${content}. This stops it, sets its files aside, and starts an EMPTY cluster of ${servers}.`,
    `To start server ${servers} instead, answer no and run "raftkv start-server ${servers}".`,
    "Replace the cluster?",
  ].join("\n");
}

function rollbackInstructions(oldFiles: string): string {
  const [state, name] = [dirname(oldFiles), basename(oldFiles)];
  const unwanted = `${state}${name.replace(/^cluster/, "")}`;
  return [
    "To go back to it, stop the frontend, run these commands on its machine, and start it again with --start:",
    `  mv ${Bun.$.escape(state)} ${Bun.$.escape(unwanted)}`,
    `  mv ${Bun.$.escape(`${unwanted}/${name}`)} ${Bun.$.escape(state)}`,
    "Otherwise, delete that directory to free its disk space.",
  ].join("\n");
}
