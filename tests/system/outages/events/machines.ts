/** Events of the members' machines. */
import { statfs } from "node:fs/promises";
import { $ } from "bun";
import { waitFor } from "../../../harness/waiting.ts";
import { MEMBERS, othersThan, VOLUME_MEGABYTES } from "../run/members.ts";
import { RESTART_MS } from "../run/service.ts";
import type { Site } from "../run/site.ts";
import { FAULT_MS, type Kinds } from "./kind.ts";

const SLOW_SYNC_MS = 300;

async function startAfter(site: Site, n: number, ms: number): Promise<void> {
  await Bun.sleep(ms);
  site.start([n]);
}

async function delaySyncs({ deployment }: Site, n: number): Promise<void> {
  const rules = ["--trace=fsync,fdatasync", `--inject=fsync,fdatasync:delay_exit=${SLOW_SYNC_MS}ms`];
  const command = ["strace", "-f", `--attach=${deployment.process(n).pid}`, "--signal=none", ...rules];
  const tracer = deployment.spawn(`strace-${n}`, command);
  await Bun.sleep(FAULT_MS);
  const { output } = await tracer.stop("SIGTERM");
  if (!output.includes("DELAYED")) throw new Error(`strace has delayed nothing: ${output}`);
}

/** Shrinks the volume to its files. That fails if they grow at the same moment. */
async function fill(volume: string): Promise<void> {
  await waitFor(`${volume} is full`, async () => {
    const { blocks, bfree } = await statfs(volume);
    return $`mount -o remount,nr_blocks=${blocks - bfree} ${volume}`.quiet();
  });
}

export const MACHINE_EVENTS: Kinds = {
  reboot: {
    async run(site, { targets, random }) {
      await Promise.all(
        targets.map(async (n) => {
          const bootMs = random.int(1000, 4000);
          await Bun.sleep(random.int(0, 1000));
          await site.stop([n]);
          await startAfter(site, n, bootMs);
        }),
      );
    },
  },
  // No packet tells the peers. Unlike a real power cut, it keeps the writes that were not synced.
  "power-cut": {
    async run(site, { targets, random }) {
      site.signal(targets, "SIGSTOP");
      site.downtime.set(targets, "down");
      await Promise.all(
        MEMBERS.map((n) => site.firewall.block(targets.includes(n) ? othersThan([n]) : targets, n)),
      );
      await site.kill(targets);
      await site.firewall.reset(targets);
      await Bun.sleep(3000);
      await site.firewall.unblock();
      await Promise.all(targets.map((n) => startAfter(site, n, random.int(0, 2000))));
    },
  },
  crash: {
    async run(site, { targets }) {
      await site.kill(targets);
      await Bun.sleep(RESTART_MS);
      site.start(targets);
    },
  },
  pause: {
    async run(site, { targets }) {
      site.signal(targets, "SIGSTOP");
      site.downtime.set(targets, "down");
      await Bun.sleep(FAULT_MS);
      site.signal(targets, "SIGCONT");
      site.downtime.set(targets, "up");
    },
  },
  // The targets run for 10 of every 100 ms, as under cpulimit. A cgroup would be a setting of the test's machine.
  "cpu-limit": {
    async run(site, { targets }) {
      const endMs = performance.now() + FAULT_MS;
      while (performance.now() < endMs) {
        site.signal(targets, "SIGSTOP");
        await Bun.sleep(90);
        site.signal(targets, "SIGCONT");
        await Bun.sleep(10);
      }
    },
  },
  "slow-disk": {
    async run(site, { targets }) {
      await Promise.all(targets.map((n) => delaySyncs(site, n)));
    },
  },
  "full-disk": {
    async run(site, { targets }) {
      const volumes = targets.map((n) => site.member(n).volume);
      await Promise.all(volumes.map(fill));
      await Bun.sleep(FAULT_MS);
      for (const volume of volumes) await $`mount -o remount,size=${VOLUME_MEGABYTES}m ${volume}`;
    },
  },
};
