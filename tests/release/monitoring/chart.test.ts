import { expect } from "bun:test";
import { needsProgram } from "../../needs.ts";
import { CHART, find, render } from "../rendering.ts";

const { longTest } = needsProgram("helm");
const DASHBOARD = "metrics.dashboard.enabled=true";

longTest("the dashboards of several releases have distinct file names, uids and titles", async () => {
  const releases = [
    await render(DASHBOARD),
    await render(`${DASHBOARD},fullnameOverride=second`),
    await render(DASHBOARD, CHART, "--namespace=staging"),
  ];
  const files = releases
    .flat()
    .filter(({ metadata }) => metadata.name.endsWith("-dashboard"))
    .flatMap(({ data = {} }) => Object.entries(data));
  const names = files.flatMap(([file, text]) => {
    const { uid, title } = JSON.parse(text) as { uid: string; title: string };
    return [file, uid, title];
  });
  expect(new Set(names).size).toBe(9);
});

longTest.each([
  ["labels=null", { labels: { grafana_dashboard: "1" } }],
  ["labels.grafana_dashboard=ours", { labels: { grafana_dashboard: "ours" } }],
  ["annotations.grafana_folder=Storage", { annotations: { grafana_folder: "Storage" } }],
])("Grafana's sidecar finds the dashboard with %s", async (value, metadata) => {
  const all = await render(`${DASHBOARD},metrics.dashboard.${value}`);
  expect(find(all, "ConfigMap", "raftkv-dashboard").metadata).toMatchObject(metadata);
});

longTest("the reused values of release 0.5, which lack metrics.dashboard, install no dashboard", async () => {
  const all = await render("metrics.dashboard=null");
  expect(all.map(({ metadata }) => metadata.name)).not.toContain("raftkv-dashboard");
});

longTest("the monitor of adopted manifests selects only the Service of its own release", async () => {
  const all = await render("metrics.serviceMonitor.enabled=true", CHART, `--values=${CHART}/adopt.yaml`);
  const { matchLabels } = find(all, "ServiceMonitor").spec["selector"] as { matchLabels: object };
  expect(matchLabels).toMatchObject({ "app.kubernetes.io/instance": "raftkv" });
  expect(find(all, "Service", "raftkv-peers").metadata).toMatchObject({ labels: matchLabels });
});
