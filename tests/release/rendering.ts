/** Renders the chart with Helm, without a cluster. */
import { $ } from "bun";
import { cp } from "node:fs/promises";
import { join } from "node:path";
import { temporaryDirectory } from "../cli/temporary-directory.ts";

export const ROOT = join(import.meta.dir, "../..");
export const CHART = join(ROOT, "src/release/chart");

export interface Manifest {
  readonly kind: string;
  readonly metadata: { readonly name: string; readonly annotations?: Record<string, string> };
  readonly spec: Record<string, unknown> & {
    readonly template: { readonly spec: { readonly containers: readonly { readonly args: string[] }[] } };
  };
}

export const parse = (text: string): readonly Manifest[] =>
  (Bun.YAML.parse(text) as Manifest[]).filter(Boolean);

export async function render(
  values: string,
  chart: string = CHART,
  ...flags: string[]
): Promise<readonly Manifest[]> {
  const result = await $`helm template raftkv ${chart} -n storage --set=${values} ${flags}`.nothrow().quiet();
  if (result.exitCode !== 0) throw new Error(result.stderr.toString());
  return parse(result.text());
}

export function find(
  all: readonly Manifest[],
  kind: string = "StatefulSet",
  name: string = "raftkv",
): Manifest {
  const found = all.find(
    (each) => each.kind === kind && each.metadata.name.replace(/-[\da-f]{8}$/, "") === name,
  );
  if (found === undefined) throw new Error(`no ${kind} ${name}`);
  return found;
}

/** Renders a copy of the chart in which `lookup` finds the `installed` objects, scaled to `replicas`. */
export async function renderUpgrade(
  installed: readonly Manifest[],
  replicas: number,
  values: string,
  ...flags: string[]
): Promise<readonly Manifest[]> {
  await using directory = await temporaryDirectory();
  await cp(CHART, directory.path, { recursive: true });
  for (const path of new Bun.Glob("templates/*").scanSync({ cwd: directory.path, absolute: true })) {
    const text = await Bun.file(path).text();
    await Bun.write(path, text.replaceAll(/lookup "\S+" "(\w+)" \S+/g, "get $$.Values.global.$1"));
  }
  const set = find(installed);
  const live = {
    StatefulSet: { raftkv: { ...set, spec: { ...set.spec, replicas } } },
    ConfigMap: { "raftkv-cluster": { data: { clusterId: "a" } } },
    Secret: { raftkv: installed.find(({ kind }) => kind === "Secret") ?? {} },
  };
  return await render(values, directory.path, `--set-json=global=${JSON.stringify(live)}`, ...flags);
}
