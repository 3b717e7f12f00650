/**
 * Simulates machines with a network between them. Each machine is a Linux network namespace with an IP address. A bridge
 * in another namespace connects them with each other and with the test.
 *
 *   rkv<pid>-m0   10.<a>.<b>.1   --+
 *   rkv<pid>-m1   10.<a>.<b>.2   --+-- rkv<pid>-sw, the bridge
 *   the test      10.<a>.<b>.254 --+
 *
 * Links are cut with blackhole routes, which drop packets in one direction.
 */
import { waitFor } from "./waiting.ts";

/** Contains the pid, so that several test processes can have a network. */
const NAME = `rkv${process.pid}`;

const SWITCH = `${NAME}-sw`;
/** Linux limits the names of network interfaces to 15 characters. */
const CABLE = `${NAME}up`.slice(-15);

function run(...words: readonly string[]): string {
  const { exitCode, stdout, stderr } = Bun.spawnSync([...words]);
  if (exitCode === 0) return stdout.toString();
  throw new Error(`${words.join(" ")}: ${stderr.toString().trim() || `exit code ${exitCode}`}`);
}

function inside(namespace: string, ...words: readonly string[]): string {
  return run("ip", "netns", "exec", namespace, ...words);
}

/** Returns why such a network cannot be created on this machine, or null if it can. */
export function whyUnavailable(): string | null {
  try {
    run("ip", "netns", "add", SWITCH);
    try {
      run("ip", "link", "add", CABLE, "type", "veth", "peer", "name", "cable", "netns", SWITCH);
      inside(SWITCH, "ip", "link", "add", "bridge", "type", "bridge");
      inside(SWITCH, "tc", "qdisc", "add", "dev", "cable", "root", "tbf", ...rateOf(64));
    } finally {
      // Linux removes interfaces only some time after their namespace.
      Bun.spawnSync(["ip", "link", "delete", CABLE]);
      run("ip", "netns", "delete", SWITCH);
    }
    return null;
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}

/** Returns the arguments of `tc ... tbf` that limit a device to `kilobits` per second. */
function rateOf(kilobits: number): readonly string[] {
  return ["rate", `${kilobits}kbit`, "burst", "4kb", "latency", "400ms"];
}

export class NetworkNamespaces {
  readonly #prefix: string;
  readonly #ids: readonly number[];

  private constructor(ids: readonly number[]) {
    // 10.128.0.0 to 10.255.255.0 is rarely in use.
    this.#prefix = `10.${128 + (process.pid % 128)}.${(process.pid >> 7) % 256}`;
    this.#ids = ids;
  }

  /** Creates a machine for each id from 0 to 99. */
  static async create(ids: readonly number[]): Promise<NetworkNamespaces> {
    const network = new NetworkNamespaces(ids);
    try {
      network.#createBridge();
      for (const id of ids) network.#createMachine(id);
      return network;
    } catch (error) {
      await network.close();
      throw error;
    }
  }

  addressOf(id: number): string {
    return `${this.#prefix}.${id + 1}`;
  }

  /** Returns the command that runs another command on the machine. */
  prefixOf(id: number): readonly string[] {
    return ["ip", "netns", "exec", machine(id)];
  }

  /** Drops all packets from `from` to `to`, also replies. */
  cutOneWay(from: number, to: number): void {
    inside(machine(from), "ip", "route", "replace", "blackhole", `${this.addressOf(to)}/32`);
  }

  /** Drops all packets between the two machines. The test can still reach both. */
  cut(one: number, other: number): void {
    this.cutOneWay(one, other);
    this.cutOneWay(other, one);
  }

  /** Limits what the machine sends and receives to `kilobits` per second each. */
  slow(id: number, kilobits: number): void {
    for (const [namespace, device] of endsOf(id)) {
      inside(namespace, "tc", "qdisc", "replace", "dev", device, "root", "tbf", ...rateOf(kilobits));
    }
  }

  /** Restores all links. */
  heal(): void {
    for (const id of this.#ids) {
      const routes = inside(machine(id), "ip", "route", "show", "type", "blackhole");
      for (const line of routes.split("\n")) {
        const [, address] = /^blackhole (\S+)/.exec(line) ?? [];
        if (address !== undefined) inside(machine(id), "ip", "route", "delete", "blackhole", address);
      }
      for (const [namespace, device] of endsOf(id)) {
        if (!inside(namespace, "tc", "qdisc", "show", "dev", device).includes("tbf")) continue;
        inside(namespace, "tc", "qdisc", "delete", "dev", device, "root");
      }
    }
  }

  /** Removes the network, also an incomplete one. All processes in it must have ended. */
  async close(): Promise<void> {
    Bun.spawnSync(["ip", "link", "delete", CABLE]);
    for (const namespace of [...this.#ids.map(machine), SWITCH]) {
      Bun.spawnSync(["ip", "netns", "delete", namespace]);
    }
    await waitFor("the network is removed", isRemoved);
  }

  #createBridge(): void {
    run("ip", "netns", "add", SWITCH);
    inside(SWITCH, "ip", "link", "add", "bridge", "type", "bridge");
    inside(SWITCH, "ip", "link", "set", "dev", "bridge", "up");
    run("ip", "link", "add", CABLE, "type", "veth", "peer", "name", "cable", "netns", SWITCH);
    inside(SWITCH, "ip", "link", "set", "dev", "cable", "master", "bridge", "up");
    run("ip", "address", "add", `${this.#prefix}.254/24`, "dev", CABLE);
    run("ip", "link", "set", "dev", CABLE, "up");
  }

  #createMachine(id: number): void {
    run("ip", "netns", "add", machine(id));
    inside(
      SWITCH,
      "ip",
      "link",
      "add",
      `to${id}`,
      "type",
      "veth",
      "peer",
      "name",
      "eth0",
      "netns",
      machine(id),
    );
    inside(SWITCH, "ip", "link", "set", "dev", `to${id}`, "master", "bridge", "up");
    inside(machine(id), "ip", "address", "add", `${this.addressOf(id)}/24`, "dev", "eth0");
    inside(machine(id), "ip", "link", "set", "dev", "eth0", "up");
    inside(machine(id), "ip", "link", "set", "dev", "lo", "up");
  }
}

function isRemoved(): boolean {
  return !run("ip", "netns", "list").includes(`${NAME}-`) && !run("ip", "-br", "link").includes(CABLE);
}

/** Returns the two ends of a machine's cable: the one that it sends into, and the one that it receives from. */
function endsOf(id: number): readonly (readonly [namespace: string, device: string])[] {
  return [
    [machine(id), "eth0"],
    [SWITCH, `to${id}`],
  ];
}

function machine(id: number): string {
  return `${NAME}-m${id}`;
}
