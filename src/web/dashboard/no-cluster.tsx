import { Alert } from "./alert.tsx";
import { callClusterManagementRpc, fetchStatus } from "./api.ts";
import { useAction } from "./hooks.ts";
import type { ClusterProps } from "./server-card.tsx";

export function NoCluster({ status, mayManage, onClusterChanged }: ClusterProps) {
  const { isRunning, error, run } = useAction();
  const isStarting = isRunning || status.code !== "NO_CLUSTER";

  const create = async (servers: number): Promise<void> => {
    // The status is checked again, because NewCluster would replace a cluster that was created since the last poll.
    const { code } = await fetchStatus();
    if (code === "NO_CLUSTER") await callClusterManagementRpc("NewCluster", { arg: servers });
    onClusterChanged();
  };

  return (
    <section class="card empty">
      <h1 aria-live="polite">{isStarting ? "Waiting for the members…" : "There is no cluster yet"}</h1>
      {!isStarting && !mayManage && <p class="muted">The user root can start one.</p>}
      {!isStarting && mayManage && (
        <>
          <p class="muted">
            Start one on this machine. Three members survive the loss of one, five the loss of two.
          </p>
          <div class="row">
            <button class="primary" onClick={() => run(() => create(3))}>
              Start 3 members
            </button>
            <button onClick={() => run(() => create(5))}>Start 5 members</button>
          </div>
        </>
      )}
      <Alert error={error} />
    </section>
  );
}
