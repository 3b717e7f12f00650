/**
 * Stands in for the kubelet: runs the container of a pod as a process in a network namespace, with the pod's arguments,
 * variables, user and volumes, on a read-only root. A hosts file stands in for the cluster's DNS. Needs root.
 */
import { $ } from "bun";
import { ok } from "node:assert/strict";
import { dirname } from "node:path";
import type { NetworkNamespaces } from "../harness/network-namespaces.ts";

interface Probe {
  readonly httpGet: { readonly path: string; readonly port: string };
}

interface Container extends Record<"startupProbe" | "livenessProbe" | "readinessProbe", Probe> {
  readonly command: readonly string[];
  readonly args: readonly string[];
  readonly env: readonly {
    readonly name: string;
    readonly value?: string;
    readonly valueFrom?: { readonly fieldRef: { readonly fieldPath: string } };
  }[];
  readonly ports: readonly { readonly name: string; readonly containerPort: number }[];
  readonly volumeMounts: readonly { readonly name: string; readonly mountPath: string }[];
}

export interface Pod {
  readonly metadata: { readonly name: string; readonly namespace: string };
  readonly spec: {
    readonly hostname: string;
    readonly subdomain: string;
    readonly securityContext: Record<"runAsUser" | "runAsGroup" | "fsGroup", number>;
    readonly containers: readonly [Container];
    readonly volumes: readonly {
      readonly name: string;
      readonly secret?: { readonly secretName: string; readonly defaultMode: number };
    }[];
  };
}

/** Returns the files of a secret, in base64. */
type SecretReader = (name: string) => Promise<Readonly<Record<string, string>>>;

export class PodRunner implements AsyncDisposable {
  readonly #directory: string;
  readonly #network: NetworkNamespaces;
  readonly #readSecret: SecretReader;
  readonly #running = new Map<Pod, { readonly machine: number; readonly process: Bun.Subprocess }>();

  /** `directory` has bin/raftkv, and gets the volumes and the logs. */
  constructor(directory: string, network: NetworkNamespaces, readSecret: SecretReader) {
    this.#directory = directory;
    this.#network = network;
    this.#readSecret = readSecret;
  }

  /** Starts the pod with the address of `machine`. Its volumes keep their files from an earlier start. */
  async start(pod: Pod, machine: number): Promise<void> {
    const [{ command, args, volumeMounts }] = pod.spec.containers;
    const { runAsUser, runAsGroup, fsGroup } = pod.spec.securityContext;
    const variables = variablesOf(pod);
    const script = [`mount --bind ${this.#directory}/hosts /etc/hosts`];
    // Parents come first: a later mount on /var would hide a volume in /var/lib.
    for (const parent of volumeMounts.map(({ mountPath }) => dirname(mountPath)).toSorted())
      script.push(`mount --mkdir -t tmpfs none ${parent}`);
    for (const { name, mountPath } of volumeMounts) {
      const volume = await this.#volume(pod, name);
      script.push(`mount --mkdir --bind ${volume} ${mountPath}`);
    }
    const user = `--reuid=${runAsUser} --regid=${runAsGroup} --groups=${fsGroup}`;
    script.push("mount -o remount,bind,ro /", `exec setpriv ${user} --no-new-privs "$@"`);
    const expanded = [...command, ...args].map((arg) =>
      arg.replaceAll(/\$\((\w+)\)/g, (all, name) => variables[name] ?? all),
    );
    await $`touch ${this.#directory}/hosts`;
    const process = Bun.spawn(
      [
        ...this.#network.prefixOf(machine),
        "unshare",
        "--mount",
        "sh",
        "-ec",
        script.join("\n"),
        "sh",
        ...expanded,
      ],
      {
        cwd: "/",
        env: { ...variables, PATH: `${this.#directory}/bin:${Bun.env["PATH"]}` },
        stderr: Bun.file(`${this.#directory}/${pod.metadata.name}-${machine}.log`),
      },
    );
    this.#running.set(pod, { machine, process });
    const names = Array.from(
      this.#running,
      ([each, { machine }]) => `${this.#network.addressOf(machine)} ${nameOf(each)}\n`,
    );
    await Bun.write(`${this.#directory}/hosts`, `127.0.0.1 localhost\n${names.join("")}`);
  }

  /** Returns the exit code. */
  async stop(pod: Pod, signal: "SIGTERM" | "SIGKILL"): Promise<number | undefined> {
    const process = this.#running.get(pod)?.process;
    this.#running.delete(pod);
    process?.kill(signal);
    return process?.exited;
  }

  /** Returns whether the probe succeeds. */
  async probe(pod: Pod, kind: "startupProbe" | "livenessProbe" | "readinessProbe"): Promise<boolean> {
    const [container] = pod.spec.containers;
    const { path, port } = container[kind].httpGet;
    const number = container.ports.find(({ name }) => name === port)?.containerPort;
    const machine = this.#running.get(pod)?.machine;
    ok(machine !== undefined, `${pod.metadata.name} is not running`);
    const url = `http://${this.#network.addressOf(machine)}:${number}${path}`;
    return (
      (await $`curl --silent --fail --noproxy ${"*"} --max-time 5 ${url}`.nothrow().quiet()).exitCode === 0
    );
  }

  /** Runs a command on `machine`, where it can resolve the names of the pods. Returns its output. */
  exec(machine: number, command: readonly string[]): Promise<string> {
    const script = `mount --bind ${this.#directory}/hosts /etc/hosts; exec "$@"`;
    return $`${this.#network.prefixOf(machine)} unshare --mount sh -ec ${script} sh ${command}`
      .cwd(this.#directory)
      .text();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const pod of this.#running.keys()) await this.stop(pod, "SIGKILL");
  }

  /** Returns a directory that belongs to root and fsGroup, as a volume does. */
  async #volume({ metadata, spec }: Pod, name: string): Promise<string> {
    const path = `${this.#directory}/${metadata.name}-${name}`;
    const group = spec.securityContext.fsGroup;
    await $`install -d -g ${group} -m 2775 ${path}`;
    const secret = spec.volumes.find((volume) => volume.name === name)?.secret;
    if (secret === undefined) return path;
    for (const [file, base64] of Object.entries(await this.#readSecret(secret.secretName))) {
      await Bun.write(`${path}/${file}`, Buffer.from(base64, "base64"));
      await $`chmod ${secret.defaultMode.toString(8)} ${path}/${file}`;
    }
    return path;
  }
}

/** Returns the name that a headless service gives to the pod. */
export function nameOf({ metadata, spec }: Pod): string {
  return `${spec.hostname}.${spec.subdomain}.${metadata.namespace}.svc`;
}

function variablesOf({ metadata, spec }: Pod): Readonly<Record<string, string | undefined>> {
  const fields: Record<string, string> = {
    "metadata.name": metadata.name,
    "metadata.namespace": metadata.namespace,
  };
  return Object.fromEntries(
    spec.containers[0].env.map(({ name, value, valueFrom }) => [
      name,
      value ?? fields[valueFrom?.fieldRef.fieldPath ?? ""],
    ]),
  );
}
