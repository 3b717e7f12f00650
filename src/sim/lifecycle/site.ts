/**
 * The machines of one simulated cluster, with an operator's routine actions: bootstrap, adding members, and enabling
 * authentication.
 */
import type { Authenticator } from "../../auth/identity.ts";
import { RaftKvError } from "../../base/errors.ts";
import { pause } from "../../base/clock.ts";
import { ProtoFields } from "../../base/protobuf/proto-fields.ts";
import type { Dialer } from "../../net/dialer.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import { sendUnaryRequest } from "../../net/grpc/client/unary-call.ts";
import { askStatus } from "../../net/probe.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";
import { Violation } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";
import type { LifecycleFault } from "../faults/fault-kinds.ts";
import { nestedField, etcdRequest, type SimEtcdRequest } from "../world/clients/etcd-messages.ts";
import { range } from "../world/cluster.ts";
import type { HostProcess } from "../world/os/host-process.ts";
import { simulatedAuthenticator } from "../world/os/system.ts";
import { WriteLedger } from "./ledger.ts";
import { SimMachine } from "./machine.ts";
import { TcpNetwork } from "../world/os/tcp-network.ts";
import { OPERATOR_HOST } from "../world/os/address-plan.ts";
import { grpcPathForMethod } from "../world/clients/etcd-call.ts";

const CALL_TIMEOUT_MS = 2000;
const POLL_INTERVAL_MS = 250;
/**
 * The default timeout for recovery. It is enough for each member to rebuild or rejoin in turn, and for one background
 * scan of the files for damage.
 */
const RECOVERY_TIMEOUT_MS = 90_000;

export class ClusterSite {
  readonly environment: SimEnvironment;
  readonly network: TcpNetwork;
  readonly ledgerOfWrites: WriteLedger;
  readonly machines: readonly [SimMachine, ...SimMachine[]];
  /** A machine outside the cluster, for example to start a clone of a member. */
  readonly spareMachine: SimMachine;
  /** The process of the operator and the clients. Code that calls a member must run in it. */
  readonly clock: HostProcess;
  readonly authenticator: Authenticator;
  /** Hosts whose packets are dropped. */
  readonly isolatedHosts: Set<string>;
  expectedClusterId = "";
  isAuthEnabled = false;
  /** The deadline of calls to etcd's API. */
  callTimeoutMs: number = CALL_TIMEOUT_MS;
  #expectedEtcdClusterId = 0n;

  /** If `neighbour` is given, the new cluster shares that cluster's network. */
  constructor(environment: SimEnvironment, members: number, neighbour: ClusterSite | null = null) {
    this.environment = environment;
    this.isolatedHosts = neighbour?.isolatedHosts ?? new Set();
    this.network =
      neighbour?.network ??
      new TcpNetwork(environment, (...hosts) => hosts.some((host) => this.isolatedHosts.has(host)));
    this.ledgerOfWrites = new WriteLedger(environment);
    const machine = (host: string): SimMachine =>
      new SimMachine(neighbour === null ? host : `far-${host}`, this.network, this.ledgerOfWrites);
    this.machines = [machine("m0"), ...range(members - 1).map((at) => machine(`m${at + 1}`))];
    this.spareMachine = machine("spare");
    this.clock = this.network.startProcess(OPERATOR_HOST);
    this.authenticator = simulatedAuthenticator(this.clock);
  }

  /**
   * Creates the cluster in one of two ways: it bootstraps all members together, or it bootstraps one and adds the rest,
   * as kubeadm does.
   */
  async bootstrap(chanceOfAuth: number = 0.4): Promise<void> {
    const { random } = this.environment;
    const [first] = this.machines;
    const initialMembers = random.chance(0.5) ? [first] : this.machines;
    const autoRejoin = random.chance(0.8);
    this.traceOperatorAction(
      `bootstraps ${initialMembers.length} of the members${autoRejoin ? ", with --auto-rejoin" : ""}`,
    );
    for (const machine of this.machines) machine.flags.autoRejoin = autoRejoin;
    for (const machine of initialMembers) {
      machine.flags.initialCluster = initialMembers.map(({ address }) => address);
      machine.start();
    }
    await this.learnClusterIdFrom(first);
    await this.addRemainingMembers(initialMembers);
    if (random.chance(chanceOfAuth)) await this.enableAuthentication();
  }

  /** Waits until the machine serves, and from then on trusts only responses with its cluster id. */
  async learnClusterIdFrom(machine: SimMachine): Promise<void> {
    await this.requireEventually(`${machine.host} serves`, async () => {
      const answer = await this.callEtcdApi(machine, etcdRequest("KV/Range", [1, "any"]));
      const status = await this.statusOf(machine);
      if (typeof answer === "string" || status === null) return false;
      [this.expectedClusterId, this.#expectedEtcdClusterId] = [
        status.clusterId,
        etcdClusterIdOfResponse(answer),
      ];
      return true;
    });
  }

  /** Waits until each of the machines serves, one after another. See `learnClusterIdFrom`. */
  async learnClusterIdFromEach(machines: readonly SimMachine[]): Promise<void> {
    for (const machine of machines) await this.learnClusterIdFrom(machine);
  }

  /** Makes `isFromExpectedCluster` false for every response, until `learnClusterIdFrom` is called again. */
  forgetClusterId(): void {
    this.#expectedEtcdClusterId = 0n;
  }

  /** Adds all other machines to the cluster of `initialMembers`, one at a time. */
  async addRemainingMembers(initialMembers: readonly SimMachine[]): Promise<void> {
    const members = [...initialMembers];
    const [first = this.machines[0]] = initialMembers;
    for (const machine of this.machines.filter((each) => !initialMembers.includes(each))) {
      this.traceOperatorAction(`adds ${machine.host}`);
      await this.#callUntilApplied(first, etcdRequest("Cluster/MemberAdd", [1, `http://${machine.address}`]));
      members.push(machine);
      machine.flags.initialCluster = members.map(({ address }) => address);
      machine.flags.initialClusterState = "existing";
      machine.start();
      await this.requireEventually(`${machine.host} votes`, () => this.isEligibleToVote(machine));
    }
  }

  async enableAuthentication(): Promise<void> {
    const [first] = this.machines;
    this.traceOperatorAction("enables authentication");
    await this.#callUntilApplied(first, etcdRequest("Auth/UserAdd", [1, "root"], nestedField(3, [1, 1])));
    await this.#callUntilApplied(first, etcdRequest("Auth/UserGrantRole", [1, "root"], [2, "root"]));
    await this.#callUntilApplied(first, etcdRequest("Auth/AuthEnable"));
    await this.sleep(1000);
    this.isAuthEnabled = true;
  }

  #callUntilApplied(machine: SimMachine, change: SimEtcdRequest): Promise<void> {
    return this.requireEventually(`${change.method} succeeds`, async () => {
      const answer = await this.callEtcdApi(machine, change);
      return typeof answer !== "string" || answer.includes("already exist");
    });
  }

  /** Resolves to the response of etcd's API, or to the text of the error. */
  callEtcdApi(
    { address }: SimMachine,
    { method, body }: SimEtcdRequest,
    dialer: Dialer = this.authenticator.privilegedDialer,
  ): Promise<ProtoFields | string> {
    const { grpc } = new RpcClient("KeyValueStore", address, dialer);
    return new Promise((resolve) => {
      sendUnaryRequest(
        grpc,
        grpcPathForMethod(method),
        frameMessage(body),
        { timeoutMs: this.callTimeoutMs },
        (answer, { error }) => {
          grpc.close();
          resolve(answer === null ? (error?.message ?? "") : new ProtoFields(answer));
        },
      );
    });
  }

  /**
   * Returns whether a call has succeeded, and its answer has the expected cluster id. The id can differ if the member
   * has lost its files and bootstrapped another cluster.
   */
  isFromExpectedCluster(answer: ProtoFields | string): answer is ProtoFields {
    return typeof answer !== "string" && etcdClusterIdOfResponse(answer) === this.#expectedEtcdClusterId;
  }

  async statusOf({ address }: SimMachine): Promise<ServerStatus | null> {
    const status = await askStatus(this.authenticator.dialer, address, CALL_TIMEOUT_MS);
    return status instanceof RaftKvError ? null : status;
  }

  /** Asks several machines for their status at once. */
  statusesOf(machines: readonly SimMachine[]): Promise<(ServerStatus | null)[]> {
    return Promise.all(machines.map((machine) => this.statusOf(machine)));
  }

  async isEligibleToVote(machine: SimMachine): Promise<boolean> {
    const status = await this.statusOf(machine);
    if (status === null || status.clusterId !== this.expectedClusterId || status.abstains) return false;
    return status.members.some(({ id, voter }) => id === status.id && voter);
  }

  /** Polls `holds` until it is true. Resolves to false on timeout. */
  async pollUntil(
    holds: () => Promise<boolean> | boolean,
    timeoutMs: number = RECOVERY_TIMEOUT_MS,
  ): Promise<boolean> {
    for (const endMs = this.clock.nowMs() + timeoutMs; !(await holds()); await this.sleep(POLL_INTERVAL_MS))
      if (this.clock.nowMs() > endMs) return false;
    return true;
  }

  /** Rejects with Violation if the condition does not hold in time. */
  async requireEventually(what: string, holds: () => Promise<boolean> | boolean): Promise<void> {
    if (await this.pollUntil(holds)) return;
    const down = this.machines.filter(({ isServing }) => !isServing);
    const reasons = down.map(
      ({ host, lastExitError }) => `${host} does not serve. Its last exit: ${lastExitError}`,
    );
    throw new Violation(
      "Everything is served again",
      [`timed out waiting until ${what}`, ...reasons].join("\n"),
    );
  }

  sleep(ms: number): Promise<void> {
    return pause(this.clock, ms);
  }

  /** Starts all machines in random order. Some starts are followed by a pause of `delayMs`. */
  async startInRandomOrder(delayMs: number): Promise<void> {
    const { random } = this.environment;
    for (const machine of random.shuffle(this.machines)) {
      machine.start();
      await this.sleep(random.pick([0, delayMs]));
    }
  }

  /**
   * Returns true with the given probability, provided that the settings enable this kind of fault. A chosen fault is
   * also traced and counted.
   */
  decideWhetherToInjectFault(kind: LifecycleFault, probability: number): boolean {
    const { settings, random, faultCounter } = this.environment;
    if (settings.lifecycle?.includes(kind) !== true || !random.chance(probability)) return false;
    this.traceOperatorAction(kind);
    faultCounter.increment(kind);
    return true;
  }

  traceOperatorAction(what: string): void {
    this.environment.recordTraceEvent({ subject: "operator", what });
  }

  close(): void {
    for (const machine of [...this.machines, this.spareMachine]) machine.kill();
    this.clock.kill();
  }
}

export function etcdClusterIdOfResponse(response: ProtoFields): bigint {
  return response.messageField(1).bigIntegerField(1);
}
