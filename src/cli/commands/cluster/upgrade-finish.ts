import { RaftKvError } from "../../../base/errors.ts";
import { isUnimplemented } from "../../../client/core/classify.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import { nativeRpcDescriptor } from "../../../net/rpc-client.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { successResult } from "../../shared/result.ts";

export const upgradeFinishCommand = defineClientCommand({
  name: "upgrade finish",
  summary: "Raise the cluster version now, which ends the way back to the previous release",
  details:
    "After an upgrade, the cluster version waits for a week, so that the members can go back. Features that need the " +
    "new version are refused meanwhile. This command ends the wait, and cannot be undone.\n\n" +
    "Every member must run the new release, answer, and have caught up. Otherwise the command names the member, and " +
    "changes nothing.\n\n" +
    "If the cluster has started from copied files during the wait, the revision jumps now, as after a restore. " +
    '"raftkv check" reports that beforehand.',
  defaultTimeoutSeconds: 15,
  async run({ address, timeout, dialer }) {
    using connection = new FrontendConnection(address, timeout, dialer);
    const { clusterVersion, isUnchanged } = await connection
      .call(nativeRpcDescriptor("Upgrades", "FinishUpgrade"), {})
      .catch((error: unknown) => Promise.reject(withAdvice(error, address)));
    const text = isUnchanged
      ? `the cluster version is already ${clusterVersion}`
      : `the upgrade is finished: the cluster version is ${clusterVersion} now`;
    return successResult(text, { ok: true, clusterVersion, changed: !isUnchanged });
  },
});

function withAdvice(error: unknown, address: string): unknown {
  if (!(error instanceof RaftKvError)) return error;
  const options = { cause: error };
  if (isUnimplemented(error))
    return new RaftKvError(error.code, `${address} does not run this release: upgrade it first`, options);
  const advice = '"raftkv status" shows the cluster version';
  return error.code === "unknownOutcome"
    ? new RaftKvError(error.code, error.problem, { ...options, advice })
    : error;
}
