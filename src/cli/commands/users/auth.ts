/** `raftkv auth …`: enables and disables authentication, and replaces the key that signs tokens. */
import { RaftKvError } from "../../../base/errors.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import { nativeRpcDescriptor } from "../../../net/rpc-client.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { successResult } from "../../shared/result.ts";

export const authEnableCommand = defineClientCommand({
  name: "auth enable",
  summary: "Let only users read and write, each as their roles allow",
  details:
    "First create the user root, and grant it the role root, which may do everything. Then create the other users: their " +
    "roles decide which keys they may read and write. The examples below show all steps.\n\n" +
    "Once authentication is enabled, a client logs in with a name and a password, as with --user, or has a certificate with the name of a " +
    'user ("raftkv cert client --help"). A change of users and roles takes effect at once.\n\n' +
    "Commands that can read the secret of the cluster, raft_state/secret, act as root without a password, unless they get " +
    "--user. So you can set a new password if that of root is lost.",
  defaultTimeoutSeconds: 30,
  examples: [
    "user add root",
    "user grant root root",
    "role add web",
    "role grant web readwrite services/web/ --prefix",
    "user add alice",
    "user grant alice web",
    "auth enable",
    "put services/web/1 10.0.0.7:80 --user alice",
  ],
  async run({ etcd }) {
    await etcd.call("Auth/AuthEnable", {});
    return successResult("authentication is enabled", { ok: true });
  },
});

export const authDisableCommand = defineClientCommand({
  name: "auth disable",
  summary: "Let all clients read and write everything",
  details: 'The users and roles are kept, for the next "raftkv auth enable".',
  defaultTimeoutSeconds: 5,
  async run({ etcd }) {
    await etcd.call("Auth/AuthDisable", {});
    return successResult("authentication is disabled", { ok: true });
  },
});

export const authReplaceKeyCommand = defineClientCommand({
  name: "auth replace-key",
  summary: "Replace the key that signs tokens, which ends all tokens",
  details:
    "Use it if a token or a copy of a member's directory has leaked. Authentication stays enabled throughout. " +
    "Clients with a password log in again by themselves, and those with a certificate notice nothing.\n\n" +
    "Open watches go on: to end those of a user, change the user's password. JWTs of another issuer stay valid. " +
    "The command needs cluster version 6.",
  defaultTimeoutSeconds: 5,
  async run({ etcd, address, timeout, dialer }) {
    if (!(await etcd.isAuthEnabled()))
      throw new RaftKvError("failedPrecondition", "authentication is disabled, so there are no tokens");
    using connection = new FrontendConnection(address, timeout, dialer);
    await connection.call(nativeRpcDescriptor("Tokens", "ReplaceTokenKey"), {});
    return successResult("the key is replaced, and all tokens have ended", { ok: true });
  },
});

export const authStatusCommand = defineClientCommand({
  name: "auth status",
  summary: "Show whether authentication is enabled",
  defaultTimeoutSeconds: 5,
  async run({ etcd }) {
    const enabled = await etcd.isAuthEnabled();
    return successResult(`authentication is ${enabled ? "enabled" : "disabled"}`, { enabled });
  },
});
