/**
 * Faults that the kernel causes, packet by packet, on the loopback device of a network namespace that belongs to the test. TCP's
 * buffers, retransmissions and handshakes then behave as on a real link, which a proxy cannot imitate. Needs `unshare`, `ip`, `tc`
 * and `nft`, and the right to create namespaces.
 */
import { $ } from "bun";

const UNSHARE = ["unshare", "--net", "--map-root-user"];
/** Set in the process that runs in the namespace. */
const IS_INSIDE = "CHAOS_NAMESPACE";
/** A larger packet would not fit into the bucket of a narrow link. */
const LOOPBACK_UP = "ip link set lo up mtu 1500";
/** Packets that no filter selects pass without a limit. */
const ADD_CLASSES = "tc qdisc add dev lo root handle 1: htb";

/** The TCP packets to some ports, and those from others. */
export interface Packets {
  readonly toPorts: readonly number[];
  readonly fromPorts: readonly number[];
}

/** Runs this program again in a new namespace, and exits with it. Returns only in that second process. */
export async function enterNamespace(): Promise<void> {
  if (process.env[IS_INSIDE] !== undefined) return void (await $`sh -c ${LOOPBACK_UP}`);
  const env = { ...process.env, [IS_INSIDE]: "1" };
  const command = [...UNSHARE, process.execPath, ...process.argv.slice(1)];
  const child = Bun.spawn(command, { env, stdout: "inherit", stderr: "inherit" });
  for (const signal of ["SIGINT", "SIGTERM"] as const) process.on(signal, () => child.kill(signal));
  process.exit(await child.exited);
}

/** Returns the arguments of `tc qdisc add` for a link with this rate, and a queue of one second. */
export function narrowQueue(mbits: number): readonly string[] {
  return ["tbf", "rate", `${mbits}mbit`, "burst", "16k", "latency", "1s"];
}

/** Each fault has a number, and with it a class of `tc` or a table of `nft`. So faults can overlap. */
export class PacketFaults {
  readonly #inUse = new Set<number>();

  private constructor() {}

  /** Enters a namespace as `enterNamespace` does. Returns the reason instead, if this machine cannot cause the faults. */
  static async inNamespace(): Promise<PacketFaults | string> {
    if (process.env[IS_INSIDE] === undefined) {
      const queue = `tc qdisc replace dev lo root ${narrowQueue(1).join(" ")}`;
      const trial = [LOOPBACK_UP, ADD_CLASSES, queue, "nft add table ip trial"].join(" && ");
      const { exitCode, stderr } = await $`${UNSHARE} sh -c ${trial}`.quiet().nothrow();
      if (exitCode !== 0) return stderr.toString().trim();
    }
    await enterNamespace();
    await $`sh -c ${ADD_CLASSES}`;
    return new PacketFaults();
  }

  /** Lets the packets share one narrow link for some time. */
  narrow({ toPorts, fromPorts }: Packets, mbits: number, forMs: number): Promise<void> {
    return this.#withNumber(async (number) => {
      const id = `1:${number}`;
      await $`tc class add dev lo parent 1: classid ${id} htb rate 1gbit quantum 1500`;
      await $`tc qdisc add dev lo parent ${id} ${narrowQueue(mbits)}`;
      const matches = [
        ...toPorts.map((port) => ["dport", port]),
        ...fromPorts.map((port) => ["sport", port]),
      ];
      for (const match of matches)
        await $`tc filter add dev lo parent 1: protocol ip prio ${number} u32 match ip ${match} 0xffff flowid ${id}`;
      await Bun.sleep(forMs);
      await $`tc filter del dev lo parent 1: prio ${number}`;
      await $`tc class del dev lo classid ${id}`;
    });
  }

  /** Drops the packets for some time, without telling their sender. */
  drop({ toPorts, fromPorts }: Packets, forMs: number): Promise<void> {
    return this.#withNumber(async (number) => {
      const table = `ip fault${number}`;
      const commands = [
        `add table ${table}`,
        `add chain ${table} arrivals { type filter hook input priority 0; }`,
        ...toPorts.map((port) => `add rule ${table} arrivals tcp dport ${port} drop`),
        ...fromPorts.map((port) => `add rule ${table} arrivals tcp sport ${port} drop`),
      ];
      await $`nft ${commands.join("; ")}`;
      await Bun.sleep(forMs);
      await $`nft ${`delete table ${table}`}`;
    });
  }

  async #withNumber(cause: (number: number) => Promise<void>): Promise<void> {
    let number = 1;
    while (this.#inUse.has(number)) number += 1;
    this.#inUse.add(number);
    await cause(number);
    this.#inUse.delete(number);
  }
}
