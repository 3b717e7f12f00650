import { expect, test } from "bun:test";
import { createServerStorage } from "../../../src/engine/storage/server-storage.ts";
import { AUTOMATIC, BOOTSTRAP, CONTACTS, IDENTITY, startsWithoutServing } from "./scripted-member.ts";
import { ScriptedPeers } from "./steps/scripted-peers.ts";

const start = startsWithoutServing();
const AUTO_REJOIN = { howToCreateFiles: BOOTSTRAP, rejoinsIfListedByCluster: true };
const INITIAL_MEMBERS = BOOTSTRAP.members.map(({ id, address }) => ({
  name: `m${id}`,
  address,
  url: `http://${address}`,
}));
const AUTO_JOIN = {
  ...AUTOMATIC,
  peers: { ...AUTOMATIC.peers, initialMembers: async () => INITIAL_MEMBERS },
};
const ON_VOLUME = { ...IDENTITY, incarnation: 5 };

/** Returns peers that put a volume in place of the member's directory when the member first calls `method`. */
async function peersThatMountAt(method: "Status" | "Reincarnate") {
  const peers = new ScriptedPeers({ peerAddressesFromFlags: CONTACTS });
  const { fs } = peers.server;
  await createServerStorage(fs, "/volume", ON_VOLUME);
  const answer = peers.answers[method];
  peers.answers[method] = (request: object, host: number) => {
    if (fs.uniqueFileIdOf("/volume") !== null) {
      if (fs.uniqueFileIdOf("/state") !== null) void fs.rename("/state", "/hidden");
      void fs.rename("/volume", "/state");
    }
    return answer?.(request as never, host) ?? {};
  };
  return peers;
}

for (const [flag, intent] of Object.entries({ "--auto-rejoin": AUTO_REJOIN, "--auto-join": AUTO_JOIN })) {
  test.each([true, false])(
    `${flag} uses a volume that is mounted during the survey; the directory existed: %p`,
    async (existed) => {
      const peers = await peersThatMountAt("Status");
      if (existed) await peers.server.fs.makeDirectory("/state");
      expect(await peers.outcomeOf(start(peers, intent), 3000)).toMatchObject(ON_VOLUME);
      expect(peers.requestsOf("Reincarnate")).toEqual([]);
    },
  );

  test(`${flag} goes on with a volume that is mounted during a rejoin`, async () => {
    const peers = await peersThatMountAt("Reincarnate");
    expect(await peers.outcomeOf(start(peers, intent), 3000)).toMatchObject(ON_VOLUME);
    expect(peers.linesWith("start it again")).toEqual([]);
    expect(peers.linesWith("the data directory was replaced")).toHaveLength(1);
  });
}

test("the flags are checked against the files on a volume that is mounted late", async () => {
  const peers = await peersThatMountAt("Status");
  const origin = { ...AUTOMATIC.origin, backupPath: "/backup" };
  const intent = { ...AUTO_REJOIN, howToCreateFiles: { ...BOOTSTRAP, origin } };
  expect(await peers.outcomeOf(start(peers, intent), 3000)).toMatchObject(ON_VOLUME);
  expect(peers.linesWith("nothing was restored: /state already has data")).toHaveLength(1);
});
