/**
 * The load during a period, in three tables: by client, by host and by key prefix. The tables of several seconds or
 * members can be added up.
 */
import type { ByteString } from "../../base/byte-string.ts";
import type { ClientLoad, PrefixLoad, TopReply } from "../../net/wire/wire.ts";
import { ClientLoadTable, type SampleCall } from "./client-table.ts";
import { LoadCounters, costliestRows, roundLoadToIntegers } from "./load-counters.ts";
import type { CallingClient } from "./finished-calls.ts";
import { PrefixLoadTable } from "./prefix-table.ts";
import { groupPrefixesForDisplay } from "./useful-prefixes.ts";

export type WireLoadTables = Pick<TopReply, "total" | "clients" | "hosts" | "prefixes">;

export interface LoadWindow {
  readonly windowMs: number;
  readonly tables: LoadTables;
}

/** The most rows per table that a member sends. */
const MAX_ROWS_PER_TABLE_IN_REPLY = 400;

export class LoadTables {
  /**
   * The total load. When only a sample of the calls is counted, `total.isEstimate` is set. That makes every row an
   * estimate too, because the skipped calls may belong to any row.
   */
  readonly total = new LoadCounters();
  readonly clients = new ClientLoadTable();
  readonly hosts = new ClientLoadTable();
  readonly prefixes = new PrefixLoadTable();

  addLoadOfClient(client: CallingClient, example: SampleCall, load: LoadCounters, times: number): void {
    this.total.add(load, times);
    this.clients.add(client, example, load, times);
    this.hosts.add({ address: client.address, port: 0, user: client.user }, example, load, times);
  }

  addAll(other: LoadTables): void {
    this.total.add(other.total);
    this.clients.addAll(other.clients);
    this.hosts.addAll(other.hosts);
    this.prefixes.addAll(other.prefixes);
  }

  /** Adds the load tables that a member has exported with `shrinkAndExportForMerging`. */
  addFromWire(tables: WireLoadTables): void {
    this.total.add(tables.total);
    for (const name of ["clients", "hosts"] as const) {
      for (const { address, port, user, method, key, load } of tables[name]) {
        const client = { address, port, user: Buffer.from(user).toString("latin1") };
        this[name].add(client, { method, key: key.toString("latin1") }, load);
        this[name].hasDroppedRows ||= load.isEstimate;
      }
    }
    for (const { prefix, load } of tables.prefixes) {
      this.prefixes.add(prefix.toString("latin1"), load);
      this.prefixes.hasMergedRows ||= load.isEstimate;
    }
  }

  shrink(rows: number, prefixRows: number = rows): void {
    this.clients.shrink(rows);
    this.hosts.shrink(rows);
    this.prefixes.shrink(prefixRows);
  }

  /**
   * Exports the tables so that they can be added to other members' tables. Unlike in the tables for display, no prefix
   * row includes the load of another row, so the sum counts nothing twice.
   */
  shrinkAndExportForMerging(): WireLoadTables {
    this.shrink(MAX_ROWS_PER_TABLE_IN_REPLY);
    const rows = this.prefixes
      .rows()
      .map(({ prefix, load }) => ({ prefix, load, isRest: false, isNested: false }));
    return this.#toWireFormat(rows, MAX_ROWS_PER_TABLE_IN_REPLY + 1);
  }

  /** Returns the top `limit` rows of each table for display, with keys grouped into meaningful prefixes. */
  topRowsForDisplay(limit: number): WireLoadTables {
    const tables = this.#toWireFormat(groupPrefixesForDisplay(this.prefixes.rows()), limit);
    // Put the row for "all other keys" last, because it does not identify a source of load.
    return {
      ...tables,
      prefixes: tables.prefixes.toSorted((a, b) => rankWithCatchAllRowLast(a) - rankWithCatchAllRowLast(b)),
    };
  }

  #toWireFormat(prefixes: ReturnType<typeof groupPrefixesForDisplay>, limit: number): WireLoadTables {
    const { isEstimate } = this.total;
    const clientsOf = (table: ClientLoadTable): readonly ClientLoad[] =>
      costliestRows(table.rows(), limit).map(({ address, port, user, method, key, load }) => ({
        address,
        port,
        user: toBuffer(user).toString(),
        load: roundLoadToIntegers(load, isEstimate || table.hasDroppedRows),
        method,
        key: toBuffer(key),
      }));
    return {
      total: roundLoadToIntegers(this.total, isEstimate),
      clients: clientsOf(this.clients),
      hosts: clientsOf(this.hosts),
      prefixes: costliestRows(prefixes, limit).map(({ prefix, load, isRest, isNested }): PrefixLoad => ({
        prefix: toBuffer(prefix),
        load: roundLoadToIntegers(load, isEstimate || this.prefixes.hasMergedRows),
        isRest,
        isNested,
      })),
    };
  }
}

function rankWithCatchAllRowLast({ prefix, isRest }: PrefixLoad): number {
  return Number(isRest && prefix.length === 0);
}

function toBuffer(text: ByteString): Buffer {
  return Buffer.from(text, "latin1");
}
