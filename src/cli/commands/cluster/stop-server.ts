import { nullIfRaftKvError, RaftKvError } from "../../../base/errors.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { booleanFlag } from "../../shared/command.ts";
import { MEMBER_ARGUMENT } from "../../shared/options.ts";
import { successResult } from "../../shared/result.ts";
import { resolveServerId } from "../../shared/named-member.ts";

export const stopServerCommand = defineClientCommand({
  name: "stop-server",
  summary: "Stop a server on the frontend's machine",
  details:
    "The server stays a member of the cluster and keeps its files. A leader first transfers leadership.",
  arguments: { id: MEMBER_ARGUMENT },
  options: { kill: booleanFlag("End the process at once, as a crash would") },
  defaultTimeoutSeconds: 20,
  examples: ["stop-server 2", "stop-server 0 --kill"],
  async run({ id: given, kill, frontend }) {
    const id = await resolveServerId(frontend, given);
    await frontend.call("StopServer", { id, kill });
    // StopServer also succeeds for an id that no server has. Ask afterwards, because a server may run before it joins.
    const status = await frontend.call("Status", {}).catch(nullIfRaftKvError);
    if (status?.members.every((member) => member.id !== id)) {
      const ids = status.members.map((member) => member.id).join(", ");
      throw new RaftKvError("invalidArgument", `server ${id} is not a member: use one of the servers ${ids}`);
    }
    return successResult(`server ${id} is stopped`, { ok: true, id });
  },
});
