import assert from "node:assert/strict";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { requireDefined } from "../../../src/base/assert.ts";
import { firstIndexOfLogFile, isLogFile } from "../../../src/engine/storage/server-files.ts";
import type { ServerStatus } from "../../../src/net/wire/wire.ts";
import type { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { EtcdApi, type Response } from "../../conformance/any-etcd/etcd-api.ts";

export const MEMBERS: readonly number[] = [0, 1, 2];
const TIMEOUT_MS = 5000;

export interface Program {
  readonly path: string;
  readonly flags: readonly string[];
}

export function optionsOf(n: number, { path, flags }: Program): LaunchOptions {
  const state = `--initial-cluster-state=${MEMBERS.includes(n) ? "new" : "existing"}`;
  return {
    program: path,
    peers: [...new Set([...MEMBERS, n])],
    flags: [state, "--snapshot-count=500", ...flags],
  };
}

/** Restarts members with other programs, checks how they end, and calls them as root. */
export class UpgradeOperator {
  readonly members: Deployment;
  readonly #apis = new Map<number, EtcdApi>();
  readonly #memberIds = new Map<number, string>();
  /** Of the user root. */
  token = "";

  constructor(members: Deployment) {
    this.members = members;
  }

  async start(n: number, program: Program): Promise<void> {
    await this.members.start(n, optionsOf(n, program));
    // A new client does not wait out the pause between its attempts to connect.
    this.#apis.get(n)?.close();
    this.#apis.set(n, new EtcdApi(this.members.clientAddress(n)));
    if (MEMBERS.includes(n) && !this.#memberIds.has(n))
      this.#memberIds.set(n, (await this.insist(n, "Maintenance/Status")).header.member_id);
  }

  /** Returns the id in etcd's API that the member had at its first start. */
  memberId(n: number): string {
    return requireDefined(this.#memberIds.get(n), `m${n} has started`);
  }

  async stop(n: number, signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    const { code, output } = await this.members.process(n).stop(signal);
    assert.equal(code, signal === "SIGTERM" ? 0 : null, output);
    assert.doesNotMatch(output, /CORRUPT|snapshotRefused/);
  }

  /** Returns what the member has logged since it was last started. */
  output(n: number): string {
    return this.members.process(n).output();
  }

  /** Waits for a line of the member's log, after the first `from` characters. */
  async logs(n: number, line: RegExp, from: number = 0): Promise<void> {
    await waitFor(`m${n} logs ${line}`, () => {
      if (line.test(this.output(n).slice(from))) return true;
      throw new Error(this.output(n).slice(-2000));
    });
  }

  api(n: number): EtcdApi {
    return requireDefined(this.#apis.get(n), `m${n} has started`);
  }

  call(n: number, method: string, request: object = {}, token: string = this.token): Promise<Response> {
    return this.api(n).call(method, request, {
      timeoutMs: TIMEOUT_MS,
      metadata: token === "" ? {} : { token },
    });
  }

  /** As `call`, but repeats it until it succeeds. */
  insist(n: number, method: string, request: object = {}): Promise<Response> {
    return waitFor(`${method} at m${n}`, () => this.call(n, method, request));
  }

  status(n: number): Promise<ServerStatus> {
    return waitFor(`the status of m${n}`, () => this.members.status(n, TIMEOUT_MS));
  }

  /** Resolves to whether the member's state file names value segments. */
  async hasCheckpoint(n: number): Promise<boolean> {
    const { id } = await this.status(n);
    const state = await Bun.file(join(this.members.dataDirectory(n), `server_${id}.json`)).text();
    return /"segments":\s*\[\s*\d/.test(state);
  }

  /** Resolves to whether a log file begins at or before the entry. */
  async holdsLog(n: number, index: number): Promise<boolean> {
    const { id } = await this.status(n);
    const names = await readdir(join(this.members.dataDirectory(n), `server_${id}`));
    return names.some((name) => isLogFile(name) && firstIndexOfLogFile(name) <= index);
  }

  async lead(n: number): Promise<void> {
    await waitFor(`m${n} leads`, async () => {
      const { role } = await this.status(n);
      if (role !== "leader") await this.call(n, "Maintenance/MoveLeader", { targetID: this.memberId(n) });
      return role === "leader";
    });
  }

  [Symbol.dispose](): void {
    for (const api of this.#apis.values()) api.close();
  }
}
