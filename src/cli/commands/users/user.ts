/** `raftkv user …`: manages users. */
import { escapeUnprintable } from "../../../base/observability/printable.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../shared/command.ts";
import { askPassword, readPasswordsToTry } from "../../shared/password.ts";
import { renderNames } from "../../shared/table.ts";
import { successResult, UsageError } from "../../shared/result.ts";
import { requireUserIfNameHasColon, withoutPossiblePassword } from "./user-name.ts";
import { userOrRoleNameReader, filePathReader } from "../../shared/values.ts";

const USER_ARGUMENT = argument(userOrRoleNameReader, "The name of the user");
const ROLE_ARGUMENT = argument(userOrRoleNameReader, "The name of the role");

const NEW_PASSWORD_FILE_FLAG = "new-password-file";
const NEW_PASSWORD_OPTION = {
  [NEW_PASSWORD_FILE_FLAG]: option(
    "FILE",
    filePathReader,
    "Read the new password from the first line of this file, instead of the terminal",
  ),
};

export const userListCommand = defineClientCommand({
  name: "user list",
  summary: "List the users",
  defaultTimeoutSeconds: 5,
  async run({ etcd }) {
    const { users } = await etcd.call("Auth/UserList", {});
    return successResult(renderNames("USER", users), { users });
  },
});

export const userGetCommand = defineClientCommand({
  name: "user get",
  summary: "List the roles of a user",
  arguments: { name: USER_ARGUMENT },
  defaultTimeoutSeconds: 5,
  examples: ["user get alice"],
  async run({ name, etcd }) {
    const { roles } = await etcd.call("Auth/UserGet", { name });
    return successResult(renderNames("ROLE", roles), { name, roles });
  },
});

export const userAddCommand = defineClientCommand({
  name: "user add",
  summary: "Create a user",
  details: 'A new user may do nothing, until it gets a role with "raftkv user grant".',
  arguments: { name: USER_ARGUMENT },
  options: {
    "without-password": booleanFlag("Let the user in only with a certificate"),
    "allow-colon": booleanFlag("Accept a colon as part of NAME. It never begins a password"),
    ...NEW_PASSWORD_OPTION,
  },
  defaultTimeoutSeconds: 5,
  examples: ["user add alice", "user add backup --new-password-file backup.password"],
  async run({
    name,
    "without-password": withoutPassword,
    "allow-colon": allowsColon,
    [NEW_PASSWORD_FILE_FLAG]: file,
    etcd,
  }) {
    if (name.includes(":") && !allowsColon) {
      throw new UsageError(
        `NAME has a colon, so it may contain a password. Give only the name, and the password at the prompt or with --${NEW_PASSWORD_FILE_FLAG}. If the name itself has a colon, add --allow-colon`,
      );
    }
    if (withoutPassword && file !== null) {
      throw new UsageError(`--without-password and --${NEW_PASSWORD_FILE_FLAG} exclude each other`);
    }

    const password = withoutPassword ? "" : await readNewPassword(name, file);
    await etcd.call("Auth/UserAdd", { name, password, options: { no_password: withoutPassword } });
    return successResult(`created the user ${escapeUnprintable(name)}`, { ok: true, name });
  },
});

export const userPasswordCommand = defineClientCommand({
  name: "user password",
  summary: "Change the password of a user",
  details: "Clients that have logged in with the old password must log in again.",
  arguments: { name: USER_ARGUMENT },
  options: NEW_PASSWORD_OPTION,
  defaultTimeoutSeconds: 5,
  examples: ["user password alice"],
  async run({ name, [NEW_PASSWORD_FILE_FLAG]: file, etcd }) {
    await requireUserIfNameHasColon(etcd, name);
    const password = await readNewPassword(name, file);
    await etcd.call("Auth/UserChangePassword", { name, password });
    return successResult(`changed the password of ${escapeUnprintable(name)}`, { ok: true, name });
  },
});

export const userGrantCommand = defineClientCommand({
  name: "user grant",
  summary: "Give a role to a user",
  details: "A user with the role root may do everything. This role need not be created.",
  arguments: { name: USER_ARGUMENT, role: ROLE_ARGUMENT },
  defaultTimeoutSeconds: 5,
  examples: ["user grant alice web"],
  async run({ name, role, etcd }) {
    await requireUserIfNameHasColon(etcd, name);
    await etcd.call("Auth/UserGrantRole", { user: name, role });
    return successResult(`${escapeUnprintable(name)} has the role ${escapeUnprintable(role)} now`, {
      ok: true,
      name,
      role,
    });
  },
});

export const userRevokeCommand = defineClientCommand({
  name: "user revoke",
  summary: "Take a role from a user",
  arguments: { name: USER_ARGUMENT, role: ROLE_ARGUMENT },
  defaultTimeoutSeconds: 5,
  examples: ["user revoke alice web"],
  async run({ name, role, etcd }) {
    await requireUserIfNameHasColon(etcd, name);
    await etcd.call("Auth/UserRevokeRole", { name, role });
    return successResult(
      `${escapeUnprintable(name)} does not have the role ${escapeUnprintable(role)} any more`,
      {
        ok: true,
        name,
        role,
      },
    );
  },
});

export const userDeleteCommand = defineClientCommand({
  name: "user delete",
  summary: "Delete a user",
  arguments: { name: USER_ARGUMENT },
  defaultTimeoutSeconds: 5,
  examples: ["user delete alice"],
  async run({ name, etcd }) {
    await requireUserIfNameHasColon(etcd, name);
    await etcd.call("Auth/UserDelete", { name });
    return successResult(`deleted the user ${escapeUnprintable(name)}`, { ok: true, name });
  },
});

async function readNewPassword(user: string, file: string | null): Promise<string> {
  if (file !== null) return (await readPasswordsToTry(file))[0];
  const password = askPassword(
    `New password of ${withoutPossiblePassword(user)}: `,
    `--${NEW_PASSWORD_FILE_FLAG}`,
  );
  if (askPassword("The same again: ", `--${NEW_PASSWORD_FILE_FLAG}`) === password) return password;
  throw new RaftKvError("invalidArgument", "the two passwords differ: nothing was changed");
}
