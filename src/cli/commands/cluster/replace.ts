import { decodeWtf8 } from "../../../base/text.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { MEMBER_ARGUMENT } from "../../shared/options.ts";
import { successResult } from "../../shared/result.ts";
import { resolveServerId } from "../../shared/named-member.ts";

export const replaceServerCommand = defineClientCommand({
  name: "replace",
  summary: "Replace a server whose disk was lost or whose files are damaged",
  details:
    "The server starts with empty files, gets its data from the others and votes again once it has them. It must be " +
    "stopped, and all other servers must be running. Its old files are kept in the state directory, under " +
    "server_<id>.replaced-<time>, until you remove them.\n\n" +
    "Do not restore a server from an older copy of its files: it would have forgotten votes and writes that it has " +
    "acknowledged. On other machines, start the server with --rejoin (raftkv --mode server --help).",
  arguments: { id: MEMBER_ARGUMENT },
  defaultTimeoutSeconds: 30,
  examples: ["replace 2"],
  async run({ id: given, frontend }) {
    const id = await resolveServerId(frontend, given);
    const { value } = await frontend.call("ReplaceServer", { arg: id });
    const oldFiles = decodeWtf8(value) || null;
    const kept = oldFiles === null ? "it had no files" : `its old files are in ${oldFiles}`;
    return successResult(`server ${id} was replaced and gets its data from the others; ${kept}`, {
      ok: true,
      id,
      oldFiles,
    });
  },
});
