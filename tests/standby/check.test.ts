/** What `raftkv check` gets from the members of a standby, in virtual time. */
import { expect } from "bun:test";
import { dialAndCompareMembers } from "../../src/health/member-calls.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { longTest } from "../long-test.ts";
import { following } from "./simulated-pair.ts";

longTest("D6: the members of a standby are compared, but not one without a leader", () =>
  atSite(1, async (source) => {
    const { standby } = await following(source);
    const states = async () => {
      const members = await Promise.all(
        standby.machines.map(async (machine, id) => ({
          id,
          address: machine.address,
          server: await standby.statusOf(machine),
        })),
      );
      return (
        await dialAndCompareMembers(members, standby.authenticator.privilegedDialer, standby.clock)
      ).map(({ state }) => state);
    };
    expect(await states()).toEqual(["equal", "equal", "equal"]);
    for (const machine of standby.machines.slice(1)) machine.kill();
    expect(await states()).toEqual(["unknown"]);
  }),
);
