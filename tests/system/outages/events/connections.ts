/** Events of the connections between members. */
import { othersThan } from "../run/members.ts";
import { FAULT_MS, type Kinds } from "./kind.ts";

/** Real firewalls take minutes. This one is too quick for keepalive packets, so a program must notice the loss. */
const IDLE_TIMEOUT_MS = 3000;
const PROXY_DOWN_MS = 1000;

export const CONNECTION_EVENTS: Kinds = {
  "firewall-forgets-idle": {
    async run(site, { targets, beginMeasuring }) {
      await site.settled();
      await site.client.stop();
      await Bun.sleep(IDLE_TIMEOUT_MS + 500);
      site.log(`${await site.firewall.forget(targets, IDLE_TIMEOUT_MS)} connections are forgotten`);
      beginMeasuring();
    },
  },
  "firewall-forgets-all": {
    async run(site, { targets }) {
      site.log(`${await site.firewall.forget(targets)} connections are forgotten`);
    },
  },
  "connections-reset": { run: (site, { targets }) => site.firewall.reset(targets) },
  // The targets can send, but receive nothing.
  "one-way-drop": {
    async run(site, { targets }) {
      await Promise.all(targets.map((n) => site.firewall.block(othersThan([n]), n)));
      site.downtime.set(targets, "down");
      await Bun.sleep(FAULT_MS);
      await site.firewall.unblock();
      site.downtime.set(targets, "up");
    },
  },
  // Both targets still reach the third member.
  "one-link-drop": {
    sizes: [2],
    async run(site, { targets, first }) {
      await site.firewall.block(targets.slice(1), first);
      await Bun.sleep(FAULT_MS);
      await site.firewall.unblock();
    },
  },
  "proxy-restart": {
    needs: "proxies",
    async run(site, { targets }) {
      await Promise.all(targets.map((n) => site.deployment.process(`proxy-${n}`).stop("SIGKILL")));
      await Bun.sleep(PROXY_DOWN_MS);
      for (const n of targets) site.startProxy(n);
    },
  },
};
