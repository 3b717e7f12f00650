/** The public types of the client. Programs depend on every name here, so none may change. */
import type { CallOptions } from "../core/budget.ts";
import type { KvError } from "../core/errors.ts";

export interface ConnectOptions {
  /** "host:port" or URLs of members or frontends of one cluster. Default: 127.0.0.1:8001. */
  readonly endpoints?: string | readonly string[] | undefined;
  /**
   * The CA, client certificate and key, as the contents of PEM files. Without this option, an https:// endpoint is
   * verified with the system's CAs.
   */
  readonly tls?: { readonly ca?: Bytes; readonly cert?: Bytes; readonly key?: Bytes } | undefined;
  readonly user?: string | undefined;
  readonly password?: string | undefined;
  /** The timeout of `connect`, and the default timeout of all calls. Default: 10,000. */
  readonly timeoutMs?: number | undefined;
  /** Aborts `connect`. It has no effect once the client is connected. */
  readonly signal?: AbortSignal | undefined;
}

/** A string stands for its UTF-8 bytes. */
export type Bytes = string | Uint8Array;

/** One key, or all keys with a prefix. The prefix "" means all keys. */
export type Keys =
  { readonly key: Bytes; readonly prefix?: never } | { readonly prefix: Bytes; readonly key?: never };

export type { CallOptions };

export interface ReadOptions extends CallOptions {
  /** The revision to read at. Default: the current one. */
  readonly revision?: number | undefined;
}

export interface WriteOptions extends CallOptions {
  /** The write takes effect only while this lock is held. Otherwise it rejects with "lockLost". */
  readonly guard?: Guard | undefined;
}

export interface PutOptions extends WriteOptions {
  /** Deletes the key after this many seconds. */
  readonly ttl?: number | undefined;
  /** Deletes the key when this lease ends. */
  readonly lease?: Lease | bigint | undefined;
}

export interface ConditionalPutOptions extends PutOptions {
  /** The put takes effect only if the key's `modRevision` is this one. 0 means that the key must not exist. */
  readonly ifRevision: number;
}

export interface ConditionalDeleteOptions extends WriteOptions {
  /** The key is deleted only if its `modRevision` is this one. */
  readonly ifRevision: number;
}

export interface UpdateOptions extends WriteOptions {
  /**
   * Deletes each key that has no lease yet after this many seconds. A key that has a TTL or another lease keeps it, so
   * further updates do not postpone the deletion.
   */
  readonly ttl?: number | undefined;
}

/** The type of `DELETE`. */
export type Deletion = symbol & { readonly raftkv: "delete" };

export interface ChangesOptions extends CallOptions {
  /** The first revision whose changes are wanted. */
  readonly fromRevision?: number | undefined;
}

export interface InvalidOptions {
  /**
   * If set, a value that cannot be decoded or fails the schema is skipped, and this callback gets the error. The error
   * has `key` and `revision`.
   */
  readonly onInvalid?: ((error: KvError) => unknown) | undefined;
}

export interface ListOptions extends ReadOptions {
  readonly prefix: Bytes;
  /** The most items to yield. Default: all. */
  readonly limit?: number | undefined;
  /**
   * The key to start at, including the prefix. If it does not exist, the list starts at the next higher key, or with
   * `reverse` at the next lower key.
   */
  readonly start?: Bytes | undefined;
  /** The key to stop before, including the prefix. With `reverse`, only higher keys are listed. */
  readonly end?: Bytes | undefined;
  /** Yields the highest key first. */
  readonly reverse?: boolean | undefined;
}

export interface WatchOptions extends ChangesOptions, InvalidOptions {
  /** If true, each event also carries the key's previous entry. */
  readonly previous?: boolean | undefined;
}

export interface MirrorOptions extends CallOptions, InvalidOptions {
  readonly prefix: Bytes;
}

export interface LeaseOptions extends CallOptions {
  /** How many seconds the lease outlasts its last renewal. Default: 15. */
  readonly ttl?: number | undefined;
}

export interface LockOptions extends LeaseOptions {
  /** The value that `Client.leader` and `Client.observe` report while this client holds the lock. Default: "". */
  readonly value?: string | undefined;
}

export interface CloseOptions {
  /** How long to wait for `withLock` callbacks and in-flight writes. Default: 5,000. */
  readonly timeoutMs?: number | undefined;
}

export interface Named {
  /** The key as text, with U+FFFD for bytes that are not UTF-8. `keyBytes` is exact. */
  readonly key: string;
  readonly keyBytes: Uint8Array;
}

export interface Entry<Value> extends Named {
  readonly value: Value;
  readonly createRevision: number;
  readonly modRevision: number;
  /** How many times the key has been put since it was created. */
  readonly version: number;
  /** The id of the key's lease. JSON.stringify of the entry writes it as a decimal string. */
  readonly lease: bigint | undefined;
}

export type Change<Value> = { readonly revision: number } & (
  | ({ readonly type: "put" } & Entry<Value>)
  | ({ readonly type: "delete"; readonly value?: undefined } & Named)
);

export type WatchEvent<Value> = Change<Value> & {
  /** Whether the watch yields no more events of this revision. Not enumerable: JSON and copies of the event lack it. */
  readonly isLastOfRevision: boolean;
  /**
   * The entry before this event, if the option `previous` is set. undefined if the key did not exist, or its value was
   * invalid.
   */
  readonly previous?: Entry<Value> | undefined;
};

/** A change with its time and author. A field is undefined if it was not recorded, or if the caller may not read it. */
export type PastChange<Value> = Change<Value> & {
  readonly time: Date | undefined;
  readonly user: string | undefined;
  readonly address: string | undefined;
};

export interface Listing<Value> extends AsyncIterable<Entry<Value>> {
  /** Resolves to the revision at which the entries are read. To follow later changes, watch from that revision plus one. */
  revision(): Promise<number>;
}

export interface KeyListing extends AsyncIterable<string> {
  /** Resolves to the revision at which the keys are read. */
  revision(): Promise<number>;
}

/** A change of one entry of a mirror. `previous` is undefined if the mirror did not have the key. */
export type MirrorChange<Value> = { readonly key: string; readonly previous: Value | undefined } & (
  { readonly type: "put"; readonly value: Value } | { readonly type: "delete"; readonly value?: undefined }
);

/**
 * A local, continuously updated copy of the keys under a prefix. It never changes while synchronous code runs, so
 * consecutive reads see the same revision until the next `await`.
 */
export interface Mirror<Value> extends ReadonlyMap<string, Value>, AsyncDisposable {
  /** The store's revision that the entries reflect. It decreases only after the cluster was restored or replaced. */
  readonly revision: number;
  /** Whether the mirror is known to be at most five seconds behind the cluster's acknowledged writes. */
  readonly isInTouch: boolean;
  /**
   * The error that keeps the mirror from updating. "invalidValue" means that a key's value cannot be decoded, and
   * clears when that value is corrected. "clusterChanged" means that a new cluster without the mirror's keys answers, and
   * clears when the mirror's cluster returns or is restored. Other errors are permanent. Outages cause no error.
   */
  readonly error: KvError | undefined;
  /**
   * Calls the listener after each change of the entries, of `isInTouch` or of `error`. Returns a function that removes it.
   * `changes` is empty if no entry has changed. After the mirror has reloaded its keys, it has the entries that differ.
   */
  onChange(listener: (changes: readonly MirrorChange<Value>[]) => unknown): () => void;
  /** Accepts a listener such as the `resolve` of a `Promise<void>`. */
  onChange(listener: () => unknown): () => void;
  /**
   * Resolves when the mirror has this revision or a later one. Rejects with "clusterChanged" if the cluster is restored
   * or replaced first.
   */
  reach(revision: number, options?: CallOptions): Promise<void>;
  /** Stops following the store. The entries stay readable. */
  close(): Promise<void>;
}

/** A tuple with one `Item` for each key of `KeyList`. */
type Each<KeyList, Item> = { -readonly [At in keyof KeyList]: Item };

/**
 * A comparison in a transaction. All given fields must hold. A missing key has version and revisions 0, and fails every
 * comparison of `value`.
 */
export interface Condition<Value> {
  readonly key: Bytes;
  /** The comparison operator, with the stored field on its left. Default: "=". */
  readonly is?: "=" | "!=" | "<" | ">";
  readonly value?: Value;
  readonly version?: number;
  readonly createRevision?: number;
  readonly modRevision?: number;
}

export type Operation<Value> =
  | { readonly get: Bytes }
  | ({ readonly put: Bytes; readonly value: Value } & Pick<PutOptions, "ttl" | "lease">)
  | { readonly delete: Bytes | Keys };

export interface Transaction<Value> {
  readonly compare?: readonly Condition<Value>[];
  /** The operations to run if all conditions hold. */
  readonly success?: readonly Operation<Value>[];
  readonly failure?: readonly Operation<Value>[];
}

export interface TransactionResult<Value> {
  readonly succeeded: boolean;
  readonly revision: number;
  /**
   * One result for each operation of the executed branch. It is the entry for a get that found its key, and undefined
   * in all other cases. Accessing this property throws if one of the values is invalid.
   */
  readonly results: readonly (Entry<Value> | undefined)[];
}

/** The keys of a cluster, with values that are read as `Value` and written as `Input`. */
export interface Store<Value, Input = Value> {
  get(key: Bytes, options?: ReadOptions): Promise<Entry<Value> | undefined>;
  /** Resolves to the whole seconds until the key expires, to Infinity if it has no lease, or to undefined if it is missing. */
  ttl(key: Bytes, options?: CallOptions): Promise<number | undefined>;
  /** Puts the key if it has the revision `ifRevision`. Otherwise nothing is written, and `succeeded` is false. */
  put(
    key: Bytes,
    value: Input,
    options: ConditionalPutOptions,
  ): Promise<{ readonly revision: number; readonly succeeded: boolean }>;
  put(key: Bytes, value: Input, options?: PutOptions): Promise<{ readonly revision: number }>;
  /** Deletes the key if it has the revision `ifRevision`. Otherwise nothing is deleted, and `succeeded` is false. */
  delete(
    key: Bytes,
    options: ConditionalDeleteOptions,
  ): Promise<{ readonly revision: number; readonly deleted: number; readonly succeeded: boolean }>;
  delete(
    keys: Bytes | Keys,
    options?: WriteOptions,
  ): Promise<{ readonly revision: number; readonly deleted: number }>;
  /**
   * Replaces a value atomically, and keeps the key's lease. `change` runs again if another write comes first. In JSON,
   * what `change` leaves alone or cannot see stays as it is stored, or the update rejects with "invalidValue".
   * An unchanged value is not written. If nothing is written, `revision` is one at which the key had that value.
   */
  update(
    key: Bytes,
    change: (old: Value | undefined) => Input | Promise<Input>,
    options?: UpdateOptions,
  ): Promise<{ readonly revision: number; readonly value: Input }>;
  /** Replaces the values of several keys in one revision. `change` gets and returns the values in the same order as `keys`. */
  update<KeyList extends readonly Bytes[] | []>(
    keys: KeyList,
    change: (old: Each<KeyList, Value | undefined>) => readonly Input[] | Promise<readonly Input[]>,
    options?: UpdateOptions,
  ): Promise<{ readonly revision: number; readonly values: Each<KeyList, Input> }>;
  /** Deletes the key if `change` returns `DELETE`. `value` is then undefined. */
  update(
    key: Bytes,
    change: (old: Value | undefined) => Input | Deletion | Promise<Input | Deletion>,
    options?: UpdateOptions,
  ): Promise<{ readonly revision: number; readonly value: Input | undefined }>;
  /** Deletes the keys for which `change` returns `DELETE`, and replaces the others, in one revision. */
  update<KeyList extends readonly Bytes[] | []>(
    keys: KeyList,
    change: (
      old: Each<KeyList, Value | undefined>,
    ) => readonly (Input | Deletion)[] | Promise<readonly (Input | Deletion)[]>,
    options?: UpdateOptions,
  ): Promise<{ readonly revision: number; readonly values: Each<KeyList, Input | undefined> }>;
  /**
   * Repeats the first overload, which must be both first and last: TypeScript keeps literal types only for the first
   * overload, and `Parameters<>` sees only the last.
   */
  update(
    key: Bytes,
    change: (old: Value | undefined) => Input | Promise<Input>,
    options?: UpdateOptions,
  ): Promise<{ readonly revision: number; readonly value: Input }>;
  transaction(transaction: Transaction<Input>, options?: WriteOptions): Promise<TransactionResult<Value>>;
  /** Yields the entries in the order of their keys, all at one revision. */
  list(options: ListOptions & InvalidOptions): Listing<Value>;
  /** Yields the keys in order, all at one revision, without reading the values. */
  keys(options: ListOptions): KeyListing;
  count(options: { readonly prefix: Bytes } & ReadOptions): Promise<number>;
  /** Resolves to a local copy of the keys, which follows the store until it is closed. */
  mirror(options: MirrorOptions): Promise<Mirror<Value>>;
  /** Yields every change once, in order, until the signal is aborted or the client is closed. */
  watch(options: Keys & WatchOptions): AsyncIterableIterator<WatchEvent<Value>>;
  /** Yields the changes that are not compacted, oldest first. etcd does not have this call. */
  history(options: Keys & ChangesOptions & InvalidOptions): AsyncIterableIterator<PastChange<Value>>;
  /** Returns a view of the keys under a prefix. Its calls add the prefix to every key, and remove it from their results. */
  withPrefix(prefix: Bytes): Store<Value, Input>;
}

/** A lease that the client renews until it is revoked. */
export interface Lease extends AsyncDisposable {
  readonly id: bigint;
  /**
   * Aborted when the lease is revoked, or cannot be renewed. If renewals fail, at least a third of the TTL is still
   * left at the abort.
   */
  readonly signal: AbortSignal;
  /** Revokes the lease, which deletes its keys. If the cluster is unreachable, the keys are deleted when the lease expires. */
  revoke(options?: CallOptions): Promise<void>;
}

/**
 * A key that the client keeps in the store under a lease. The client puts the key again if it disappears, or if the
 * cluster is restored or replaced.
 */
export interface Registration extends AsyncDisposable {
  /** False while its lease cannot be renewed, or another client has replaced the key. */
  readonly isRegistered: boolean;
  /** Aborted when the registration ends for good, by being closed or by a permanent failure (see `error`). */
  readonly signal: AbortSignal;
  /** The error that has ended the registration, such as "permissionDenied". */
  readonly error: KvError | undefined;
  /** Removes the key, unless another client has replaced it. Never rejects: a key that cannot be removed expires. */
  close(): Promise<void>;
}

/** Identifies one acquisition of a lock, for writes that must happen under it. It can be sent to another process as JSON. */
export interface Guard {
  readonly key: string;
  readonly fencingToken: number;
}

export interface Lock extends AsyncDisposable {
  /**
   * Tells the holder to stop. Aborted when the lock is about to expire, is released or is deleted, and when the client
   * begins to close.
   */
  readonly signal: AbortSignal;
  /** A number that is higher for each later holder of the lock. */
  readonly fencingToken: number;
  readonly guard: Guard;
  /** Releases the lock. Never rejects: a lock that cannot be released expires. */
  release(): Promise<void>;
}

export interface Leader {
  readonly value: string;
  readonly fencingToken: number;
}

/** The subset of the Standard Schema interface (https://standardschema.dev) that this client needs. */
export interface Schema<Input, Output> {
  readonly "~standard": {
    readonly validate: (value: unknown) => SchemaResult<Output> | Promise<SchemaResult<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type SchemaResult<Output> =
  | { readonly value: Output; readonly issues?: undefined }
  | {
      readonly issues: readonly {
        readonly message: string;
        readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
      }[];
    };

/** The keys of a cluster, or those under a prefix. Its methods return values as text, and accept text or bytes. */
export interface View extends Store<string, Bytes> {
  readonly bytes: Store<Uint8Array, Bytes>;
  /** Returns a view whose values are JSON. The schema checks what is written and what is read. */
  json<Input = unknown, Output = Input>(schema?: Schema<Input, Output>): Store<Output, Input>;
  withPrefix(prefix: Bytes): View;
}

/** A client of one cluster. */
export interface Client extends View, AsyncDisposable {
  lease(options?: LeaseOptions): Promise<Lease>;
  /**
   * Puts a key under a lease. If the lease is lost, puts the key again under a new lease. `timeoutMs` and `signal`
   * apply only to the first put.
   */
  register(key: Bytes, value: Bytes, options?: LeaseOptions): Promise<Registration>;
  /** Waits for the lock, indefinitely unless `timeoutMs` is given. */
  lock(name: string, options?: LeaseOptions): Promise<Lock>;
  /** Takes the lock without waiting. Resolves to undefined if it is already held. */
  tryLock(name: string, options?: LockOptions): Promise<Lock | undefined>;
  /** Holds a lock while `work` runs. Rejects with "lockLost" if the lock may have been lost before `work` ended. */
  withLock<Result>(
    name: string,
    work: (lock: Lock) => Result | Promise<Result>,
    options?: LockOptions,
  ): Promise<Result>;
  /** Waits to become the leader of the election `name`. `leader` and `observe` then report `value`. */
  campaign(name: string, value: string, options?: LeaseOptions): Promise<Lock>;
  leader(name: string, options?: CallOptions): Promise<Leader | undefined>;
  /** Yields the current leader, and then every change of the leader. */
  observe(name: string, options?: CallOptions): AsyncIterableIterator<Leader | undefined>;
  /**
   * Closes the client, and ends its watches and calls. It first aborts the signal of every lock, then waits for the
   * running `withLock` callbacks, and finally releases all locks and leases.
   */
  close(options: CloseOptions | undefined): Promise<void>;
  /** Closes the client with the default timeout. It can be used as a listener, as in `process.once("SIGTERM", kv.close)`. */
  close(): Promise<void>;
}
