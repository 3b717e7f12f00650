import { RaftKvError } from "../base/errors.ts";
import { FrontendClient } from "./client/frontend-client.ts";
import { integer } from "../base/config/value-reader.ts";
import { MAX_MEMBERS } from "../engine/raft/configuration.ts";
import { clientCommand } from "./shared/client-command.ts";
import { argument, flag } from "./shared/command.ts";
import { done } from "./shared/result.ts";

export const newClusterCommand = clientCommand({
  name: "new-cluster",
  summary: "Create a cluster of servers on the frontend's machine",
  details:
    "The frontend starts the servers and supervises them. If there is a cluster already, the command fails, unless " +
    "--erase is given: then that cluster is stopped and ALL ITS DATA IS ERASED, except users and roles.",
  arguments: {
    servers: argument(integer(1, MAX_MEMBERS), "Number of servers. 3 survive the failure of one, 5 of two"),
  },
  options: { erase: flag("Stop and erase the present cluster") },
  timeoutSeconds: 20,
  examples: ["new-cluster 3"],
  async run({ servers, erase, address, timeout }) {
    using frontend = new FrontendClient(address, timeout);
    if (!erase) await requireNoCluster(frontend);
    await frontend.call("StartRaft", { arg: servers });
    return done(`a cluster of ${servers} ${servers === 1 ? "server" : "servers"} is running`, {
      ok: true,
      servers,
    });
  },
});

async function requireNoCluster(frontend: FrontendClient): Promise<void> {
  const cluster = await frontend.call("Status", {}).catch((error: unknown) => {
    if (error instanceof RaftKvError && error.code === "noCluster") return null;
    throw error;
  });
  if (cluster === null) return;
  if (cluster.memberId !== undefined) {
    throw new RaftKvError("failedPrecondition", "this is a member of a cluster: only a frontend creates one");
  }
  const what = `there is a cluster of ${cluster.members.length} already`;
  throw new RaftKvError("failedPrecondition", `${what}: give --erase to stop it and to erase all its data`);
}
