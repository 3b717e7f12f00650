/** Finds the member of the source that an agent reads from. */
import { askAll } from "../base/ask-all.ts";
import { RaftKvError } from "../base/errors.ts";
import { pause, type Clock } from "../engine/node/clock.ts";
import { ofMajority } from "../net/meant-cluster.ts";
import { latestRevision, USER_LIST } from "./calls.ts";
import { isPassing, Link, type Side } from "./link.ts";

import type { Condition } from "../backup/agent/condition.ts";

/** How long the other addresses may take after the first has answered. */
const STRAGGLER_MS = 200;

/** Resolves to the first address that has a leader, and grants the rights of root. Gives up when `until` ends. Rejects with RaftKvError. */
export async function connectSource(side: Side, clock: Clock, until: Condition | null = null): Promise<Link> {
  const links = side.addresses.map((address) => new Link(side, address));
  const ready = new Set<Link>();
  const first = Promise.withResolvers<void>();
  const asking = askAll(links, async (link) => {
    await latestRevision(link);
    await link.call(USER_LIST, {});
    ready.add(link);
    first.resolve();
    return link;
  });
  let isDecided = false;
  const deciding = Promise.race([asking, first.promise.then(() => pause(clock, STRAGGLER_MS))]).finally(
    () => {
      isDecided = true;
      until?.changed();
    },
  );
  await (until?.until(() => isDecided) ?? deciding);
  if (until?.hasEnded() === true) ready.clear();
  const answering = links.filter((link) => ready.has(link));
  const meant = ofMajority(answering, links.length) ?? answering;
  const [chosen] = meant;
  const stranger = meant.find((link) => link.clusterId !== chosen?.clusterId);
  for (const link of links) if (link !== chosen || stranger !== undefined) link[Symbol.dispose]();
  if (stranger !== undefined) {
    const both = `${chosen?.address} and ${stranger.address}`;
    throw new RaftKvError(
      "invalidArgument",
      `the addresses ${both} of the source belong to different clusters`,
    );
  }
  if (chosen !== undefined) return chosen;
  const errors = (await asking).map(({ answer }) => answer).filter((answer) => answer instanceof RaftKvError);
  const why = errors.map(({ message }) => message).join("; ");
  const advice = "Check that it runs and has a leader, and check SOURCE, --source-cacert and --source-cert";
  throw (
    errors.find((error): boolean => !isPassing(error)) ?? new RaftKvError("unavailable", `${why}. ${advice}`)
  );
}
