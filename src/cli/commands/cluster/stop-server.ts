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
    return successResult(`server ${id} is stopped`, { ok: true, id });
  },
});
