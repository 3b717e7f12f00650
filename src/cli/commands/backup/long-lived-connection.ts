/**
 * Connection settings for commands that run for months, such as the backup agent. Such a command may start before its
 * cluster, and must survive failed members, expired tokens and the replacement of the cluster.
 */
import type { AgentLoginOptions } from "../../../backup/agent/sources.ts";
import type { Account } from "../../../client/core/login.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { resolveConnectionTarget, type ClusterVariables } from "../../shared/connection/destination.ts";
import { createCommandDialer, type ConnectionFlagDefinitions } from "../../shared/client-command.ts";
import type { CommonFlagValues, ValuesOf } from "../../shared/command.ts";
import { reloadAccounts, logInWithGivenCredentials } from "../../shared/password.ts";

interface AgentConnectionSettings {
  readonly addresses: readonly string[];
  readonly dialer: Dialer;
  /** The user to log in as; null without --user. */
  readonly user: AgentLoginOptions | null;
}

/** Resolves addresses and credentials without needing a running cluster. Rejects with UsageError or RaftKvError. */
export async function resolveAgentConnection(
  values: ValuesOf<ConnectionFlagDefinitions> & Pick<CommonFlagValues, "given" | "httpsOption">,
  variables: ClusterVariables = "all",
): Promise<AgentConnectionSettings> {
  const target = await resolveConnectionTarget(values, variables);
  const { addresses, loginOptions } = target;
  const dialer = createCommandDialer(values, target);
  if (loginOptions === null) return { addresses, dialer, user: loginOptions };
  let known = await logInWithGivenCredentials(loginOptions, async (given) => given);
  const accounts = async (): Promise<readonly Account[]> => {
    known = await reloadAccounts(loginOptions.passwordFile, known);
    return known;
  };
  return { addresses, dialer, user: { accounts, loginTimeoutMs: values.timeout } };
}
