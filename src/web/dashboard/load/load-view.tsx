import { useState } from "preact/hooks";
import type { LimitSubject } from "../../../engine/kv/limits.ts";
import { Alert } from "../alert.tsx";
import type { Rights } from "../api.ts";
import { Chart } from "../chart.tsx";
import { usePolling } from "../hooks.ts";
import { fetchLimits } from "./limit-calls.ts";
import { LimitForm } from "./limit-form.tsx";
import { LimitList } from "./limit-list.tsx";
import { LoadTable } from "./load-table.tsx";
import { fetchTop } from "./top.ts";

const POLL_MS = 2000;

const CALLS = [
  { label: "Calls", field: "calls", tone: "accent" },
  { label: "Writes", field: "writes", tone: "good" },
] as const;

const BYTES = [
  { label: "Out", field: "bytesOut", tone: "accent" },
  { label: "In", field: "bytesIn", tone: "good" },
] as const;

export function LoadView({ rights }: { readonly rights: Rights }) {
  if (rights.mayManage) return <ClusterLoad />;
  return (
    <section class="card empty">
      <h1>Log in as root to see the load</h1>
      <p class="muted">This page names the keys and the addresses of all users.</p>
    </section>
  );
}

function ClusterLoad() {
  const { value: latest, error } = usePolling(fetchTop, POLL_MS);
  const { value: list, error: listError, refresh } = usePolling(fetchLimits, POLL_MS);
  // Rows change their places, so the tables can be paused to read or copy one.
  const [paused, setPaused] = useState<typeof latest>(null);
  const [edited, setEdited] = useState<LimitSubject | null>(null);
  const top = paused ?? latest;
  const samples = latest?.samples ?? [];
  return (
    <>
      <div class="row title">
        <h1>Load</h1>
        <p class="grow muted">
          {top !== null && `All members, over ${Math.round(top.seconds)} s. ~ marks an estimate.`}
        </p>
        <button onClick={() => setPaused(paused === null ? latest : null)}>
          {paused === null ? "Pause" : "Resume"} the tables
        </button>
      </div>
      <Alert error={error} />
      {top?.members
        .filter((member) => member.error !== "")
        .map(({ id, name, error: cause }) => (
          <p key={id} class="notice warning">
            The calls at {name || `server ${id}`} are missing: {cause}
          </p>
        ))}
      <div class="columns">
        <Chart title="Calls" about="Per second, at all members" unit="/s" series={CALLS} samples={samples} />
        <Chart
          title="Bytes"
          about="Per second, to and from clients"
          unit="/s"
          series={BYTES}
          samples={samples}
        />
      </div>
      <LimitList list={list} listError={listError} onEdit={setEdited} onRemoved={refresh} />
      {top !== null && (
        <>
          <LoadTable title="Prefixes" rows={top.prefixes} top={top} onLimit={setEdited} />
          <LoadTable title="Clients" rows={top.clients} top={top} onLimit={setEdited} />
          {top.hosts.length > 1 && <LoadTable title="Hosts" rows={top.hosts} top={top} onLimit={setEdited} />}
        </>
      )}
      {edited !== null && (
        <LimitForm
          first={edited}
          limits={list?.limits.map(({ limit }) => limit) ?? []}
          onClose={() => {
            setEdited(null);
            refresh();
          }}
        />
      )}
    </>
  );
}
