import { NO_CREDENTIALS_AUTHENTICATOR } from "../../../../src/auth/identity.ts";
import { parseConfig } from "../../../../src/base/config/config.ts";
import type { PeerAddress } from "../../../../src/base/config/peers.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { RpcServer, type Handlers } from "../../../../src/api/rpc-server.ts";
import type { BootstrapArgs, ServerStatus, WireCode } from "../../../../src/net/wire/wire.ts";
import { MemberAddressBook } from "../../../../src/net/member-addresses.ts";
import type { MemberSetupContext } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { ExpectedPeers } from "../../../../src/server/access/expected-peers.ts";
import { DEFAULT_OPTIONS, type ServerOptions } from "../../../../src/server/options.ts";
import { REAL_OPERATING_SYSTEM } from "../../../../src/server/system.ts";

export const STATE_DIR = "/state";

/** The log index at which a fake leader gives a member its new incarnation. */
export const INCARNATION = 20;

/** A server that reports the status that a test gives it. */
export class FakeMember {
  status: Partial<ServerStatus>;
  readIndexCode: WireCode = "OK";
  readIndex = 0;
  formerClusters: readonly string[] = [];
  delayReadIndexMs = 0;
  /** Called before each answer to ReadIndex. */
  onReadIndex: () => void = () => {};
  /** Called before each answer to Bootstrap, which succeeds unless it throws. */
  onBootstrap: (args: BootstrapArgs) => void = () => {};
  readonly #server = new RpcServer();

  private constructor(status: Partial<ServerStatus>) {
    this.status = status;
  }

  static async start(port: number, status: Partial<ServerStatus>): Promise<FakeMember> {
    const member = new FakeMember(status);
    member.#server.addService("KeyValueStore", member.#handlers());
    await member.#server.listen(["127.0.0.1"], port);
    return member;
  }

  close(): Promise<void> {
    return this.#server.close();
  }

  #handlers(): Handlers<"KeyValueStore"> {
    return {
      Status: async () => this.status,
      ReadIndex: async () => {
        this.onReadIndex();
        if (this.delayReadIndexMs > 0) await Bun.sleep(this.delayReadIndexMs);
        return { code: this.readIndexCode, index: this.readIndex };
      },
      Bootstrap: async (args) => {
        this.onBootstrap(args);
        return { success: true };
      },
      ping: refuse,
      GetState: refuse,
      Get: refuse,
      Put: refuse,
      PutMany: refuse,
      AppendEntries: refuse,
      RequestVote: refuse,
      InstallSnapshot: refuse,
      TakeSnapshot: refuse,
      ReadSnapshot: refuse,
      TimeoutNow: refuse,
      HashState: refuse,
      FetchValues: refuse,
      Forward: refuse,
      AskLeader: refuse,
      WhoAmI: refuse,
      ReadFile: refuse,
      Restore: refuse,
      Publish: refuse,
      Announce: refuse,
      Reincarnate: async () => ({
        index: INCARNATION,
        term: this.status.term ?? 0,
        members: this.status.members ?? [],
      }),
      Admit: refuse,
      Claim: refuse,
      CountErrors: refuse,
      ShareEvents: refuse,
      CheckPeer: async () => ({ formerClusters: this.formerClusters }),
      AddMember: refuse,
      PromoteMember: refuse,
      RemoveMember: refuse,
      TransferLeadership: refuse,
    };
  }
}

function refuse(): Promise<never> {
  return Promise.reject(new RaftKvError("unavailable", "not implemented by the fake"));
}

/** Addresses by a config.ini that has server i at 127.0.0.1, port `basePort` + i. */
export function addressesFrom(basePort: number, via: readonly PeerAddress[] = []): MemberAddressBook {
  const text = `[Global]
base_address = 127.0.0.1
[Servers]
base_port = ${basePort}
base_source_port = 7001
max_workers = 10
persistent_state_path = raft_state
active = 0
`;
  return new MemberAddressBook(parseConfig(text, "config.ini"), via);
}

/** A server without files, at the port that config.ini gives it. */
export function newServer(basePort: number, id: number, fs = new MemoryDisk().mount()): MemberSetupContext {
  const addresses = addressesFrom(basePort);
  // The secret is not kept in `fs`. With a path that exists, none is created.
  return {
    fs,
    stateDirectory: STATE_DIR,
    clusterSecretPath: "/dev/null",
    id,
    addresses,
    system: REAL_OPERATING_SYSTEM,
    authenticator: NO_CREDENTIALS_AUTHENTICATOR,
    tls: null,
    hosts: ["127.0.0.1"],
    port: basePort + id,
    ...accessPartsOf(id, addresses),
  };
}

/** What the guard of a server without flags needs. */
export function accessPartsOf(
  id: number,
  addresses: MemberAddressBook = addressesFrom(9001),
): Pick<MemberSetupContext, "options" | "expectedPeers" | "log"> {
  const options = {
    ...DEFAULT_OPTIONS,
    id,
    dialer: NO_CREDENTIALS_AUTHENTICATOR.dialer,
    peerListenOptions: { tls: null },
    releaseVersion: "",
  } as ServerOptions;
  const log = REAL_OPERATING_SYSTEM.createLogger("server", String(id));
  return { options, expectedPeers: new ExpectedPeers(options, addresses), log };
}
