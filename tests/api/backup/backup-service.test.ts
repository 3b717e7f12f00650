import { expect, test } from "bun:test";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { atSite } from "../../server/recording/simulated-site.ts";

test("a member names the other members also to an agent that knows the cluster already", () =>
  atSite(1, async (site) => {
    await site.bootstrap();
    await site.sleep(2000);
    const [first, ...others] = site.machines;
    const client = new RpcClient("Backup", first.address, site.authenticator.privilegedDialer);
    for (const clusterId of ["", site.expectedClusterId]) {
      const { clientUrls } = await client.call("ReadLog", { clusterId }, 1000);
      expect(clientUrls).toEqual(others.map(({ address }) => `http://${address}`));
    }
  }));
