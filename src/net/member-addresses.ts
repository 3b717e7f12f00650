import { serverAddress, type Config } from "../base/config/config.ts";
import type { PeerAddress } from "../base/config/peers.ts";
import type { Member, MemberId } from "../engine/raft/entry.ts";

type MemberAddress = Pick<Member, "id" | "address">;

/**
 * Maps members to their "host:port" addresses. An empty address in the Raft configuration stands for the default, which
 * is derived from base_address and base_port in config.ini.
 */
export class MemberAddressBook {
  readonly #config: Config;
  readonly #dialOverrides: ReadonlyMap<MemberId, string>;

  /** `via` overrides the addresses that this server dials for some members, for example to use a tunnel. */
  constructor(config: Config, via: readonly PeerAddress[]) {
    this.#config = config;
    this.#dialOverrides = new Map(via.map(({ id, address }) => [id, address]));
  }

  /** Returns the address at which the member is normally reached, filling in the default from config.ini. */
  advertisedAddress({ id, address }: MemberAddress): string {
    return address === "" ? serverAddress(this.#config, id) : address;
  }

  /** Returns the member whose override is `address`, or null if there is none. */
  memberReachedVia(address: string): MemberId | null {
    for (const [id, via] of this.#dialOverrides) if (via === address) return id;
    return null;
  }

  /** Returns the address that this server dials for the member: its override, if there is one, or else the advertised address. */
  addressToDial(member: MemberAddress): string {
    return this.#dialOverrides.get(member.id) ?? this.advertisedAddress(member);
  }
}
