import { RaftKvError } from "../../../base/errors.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { MEMBER_ARGUMENT } from "../../shared/options.ts";
import { errorAfterPartialWork } from "../../shared/process/exit-codes.ts";
import { successResult } from "../../shared/result.ts";
import { resolveServerId } from "../../shared/named-member.ts";

export const startServerCommand = defineClientCommand({
  name: "start-server",
  summary: "Start a server that was stopped, or add one to the cluster",
  details:
    "A server of the cluster continues with the state that it left on disk. A server with a new id is created on the " +
    "frontend's machine and becomes a member of the cluster. A server that is running stays as it is.",
  arguments: { id: MEMBER_ARGUMENT },
  defaultTimeoutSeconds: 20,
  examples: ["start-server 2"],
  async run({ id: given, frontend }) {
    const id = await resolveServerId(frontend, given);
    await frontend.call("StartServer", { arg: id }).catch((error: unknown) => {
      // The frontend may have launched the process, and given up waiting for it.
      throw error instanceof RaftKvError && error.code === "unavailable"
        ? errorAfterPartialWork(error)
        : error;
    });
    return successResult(`server ${id} is running`, { ok: true, id });
  },
});
