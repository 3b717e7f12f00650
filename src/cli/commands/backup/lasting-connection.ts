/** The connection of a command that runs for months. It outlives any one address, token and cluster, and may begin before the cluster. */
import { RaftKvError } from "../../../base/errors.ts";
import { EtcdClient } from "../../../client/etcd-client.ts";
import { NO_CREDENTIALS } from "../../../net/credentials.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { destinationOf } from "../../shared/connection/destination.ts";
import { dialerOf, type ConnectionOptions } from "../../shared/client-command.ts";
import type { CommonValues, ValuesOf } from "../../shared/command.ts";
import { currentPassword, withLogin } from "../../shared/password.ts";

interface LastingConnection {
  readonly addresses: readonly string[];
  readonly dialer: Dialer;
  /** Gives `dialer` a new token of --user from this address. Rejects with RaftKvError. null: there is no user. */
  readonly logIn: ((address: string) => Promise<void>) | null;
}

/** Needs no running cluster. Rejects with UsageError and RaftKvError. */
export async function lastingConnection(
  values: ValuesOf<ConnectionOptions> & Pick<CommonValues, "given" | "httpsOption">,
): Promise<LastingConnection> {
  const { addresses, tlsFiles, user } = await destinationOf(values);
  const dialer = dialerOf(values, tlsFiles);
  if (user === null) return { addresses, dialer, logIn: null };
  let login = await withLogin(user, async (given) => given);
  let credentials = NO_CREDENTIALS;
  const logIn = async (address: string): Promise<void> => {
    login = { ...login, password: (await currentPassword(user.passwordFile)) ?? login.password };
    using client = new EtcdClient(address, values.timeout, dialer);
    try {
      const enabled = await client.isAuthEnabled();
      const token = enabled ? (await client.call("Auth/Authenticate", login)).token : null;
      credentials = token === null ? dialer.credentials : () => [["token", token]];
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      const code = error.code === "invalidArgument" ? "permissionDenied" : error.code;
      throw new RaftKvError(code, `cannot log in: ${error.message}`, { cause: error });
    }
  };
  return { addresses, dialer: dialer.with((to) => credentials(to)), logIn };
}
