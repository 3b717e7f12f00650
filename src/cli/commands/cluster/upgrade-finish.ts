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
    "changes nothing.",
  defaultTimeoutSeconds: 15,
  async run({ address, timeout, dialer }) {
    using connection = new FrontendConnection(address, timeout, dialer);
    const { clusterVersion, isUnchanged } = await connection.call(
      nativeRpcDescriptor("Upgrades", "FinishUpgrade"),
      {},
    );
    const text = isUnchanged
      ? `the cluster version is already ${clusterVersion}`
      : `the upgrade is finished: the cluster version is ${clusterVersion} now`;
    return successResult(text, { ok: true, clusterVersion, changed: !isUnchanged });
  },
});
