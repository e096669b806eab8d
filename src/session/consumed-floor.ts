// The consumed floor of each log shard: up to which commit time nobody is owed anything by the
// stored sessions. Asked near a disk quota, to find what can go without being missed.
// By the same rules: who is owed something in a database that is to be dropped.
//
// A durable shared group is owed like a session: what its members hold, and what lies above its cursor.
// A session is owed what its in-flight records name, and what lies above its cursor, as far as one of
// its filters has matched since: a sparse session whose filters have not matched is at the tail,
// however old its cursor. Sessions that are made meanwhile begin at the tail, above all floors.
// What cannot be read counts as owed everything.
// Reads the sessions that memory cannot rule out; where these are many, all of them in pages.

import {
  isFullPage,
  type MapEntry,
  type MapShard,
  mapPageBytesMax,
  type OwedReaders,
  type Positions,
  type ShardNumber,
  type Store,
  type TtvRef,
} from "../store/index.ts";
import type { Sessions } from "./api.ts";
import {
  decodeAssigned,
  decodeClaim,
  decodeCursor,
  decodeGroup,
  decodeSubscription,
} from "./core/records.ts";
import { sharedTopicFilter } from "./groups/member.ts";
import { groupPrefix, keyLevel, sessionKeys, sessionPrefix, subscriptionPrefix } from "./keys.ts";
import { listAll } from "./listing.ts";
import { inFlightOf } from "./stored-session.ts";
import type { HasUnread, Want } from "./unread.ts";

/** Rows of one turn: clients are served between them. */
const pageBounds = { countMax: 256, bytesMax: mapPageBytesMax };
const namesMax = 3;

type OwingStore = Pick<Store, "state" | "stateShards" | "interest" | "tail">;
type KnownSessions = Pick<Sessions, "listMaybeOwed">;
type Floors = Map<ShardNumber, number>;
type OwedVisitor = {
  /** A message that the reader has in flight. */
  held(ref: TtvRef): void;
  /** One of its filters, with how far that has read a shard. */
  wanted(want: Want): void;
};

type Reader = ClientEntries &
  (
    | { readonly kind: "sessions"; readonly filters: readonly MapEntry[] }
    | { readonly kind: "groups" }
  );

/**
 * Without `hasUnread` a filter that may have matched has. `keptFromUs`: where the oldest generation
 * of each shard begins. What is gone holds no floor. `onDamage` gets the level in keys of a reader
 * whose records cannot be read: all floors are 0 then.
 */
export async function consumedFloors(
  store: OwingStore,
  sessions?: KnownSessions,
  hasUnread?: HasUnread,
  keptFromUs: Positions = new Map(),
  onDamage?: (reader: string, error: unknown) => void,
): Promise<Floors> {
  const floors: Floors = new Map(store.tail());
  const lowers = ({ filter, shard, positionUs }: Want): boolean => {
    if (positionUs >= (floors.get(shard) ?? 0)) return false;
    const goneUs = (keptFromUs.get(shard) ?? 0) - 1;
    return mayWait({ filter, shard, positionUs: Math.max(positionUs, goneUs) }, store.interest);
  };
  const held = ({ shard, timeUs }: TtvRef): void => {
    if (timeUs >= (keptFromUs.get(shard) ?? 0)) lower(floors, shard, timeUs - 1);
  };
  const shards = [...floors.keys()];
  for await (const reader of readersOf(store, shards, sessions)) {
    const wants: Want[] = [];
    try {
      visitOwed(reader, shards, {
        held,
        wanted: (want) => void (lowers(want) && wants.push(want)),
      });
    } catch (error) {
      onDamage?.(reader.client, error);
      for (const number of floors.keys()) floors.set(number, 0);
      break;
    }
    for (const want of wants) {
      if (hasUnread !== undefined && !(lowers(want) && (await hasUnread(want)))) continue;
      lower(floors, want.shard, want.positionUs);
    }
  }
  return floors;
}

/**
 * Sessions and groups that keep the floor of one of these shards below its tail. Without `hasUnread`
 * a filter that may have matched has.
 */
export async function owedReaders(
  store: OwingStore,
  shards: readonly ShardNumber[],
  hasUnread: HasUnread = async () => true,
  sessions?: KnownSessions,
): Promise<OwedReaders> {
  const { interest } = store;
  const tail = new Map([...store.tail()].filter(([number]) => shards.includes(number)));
  const owed = { sessions: 0, groups: 0, names: [] as string[] };
  const isOwed = async (reader: Reader): Promise<boolean> => {
    const refs: TtvRef[] = [];
    const wants: Want[] = [];
    visitOwed(reader, [...tail.keys()], {
      held: (ref) => refs.push(ref),
      wanted: (want) => {
        if (want.positionUs < (tail.get(want.shard) ?? 0)) wants.push(want);
      },
    });
    if (refs.some(({ shard, timeUs }) => timeUs <= (tail.get(shard) ?? -1))) return true;
    for (const want of wants) if (mayWait(want, interest) && (await hasUnread(want))) return true;
    return false;
  };
  for await (const reader of readersOf(store, shards, sessions)) {
    let name = reader.client;
    try {
      if (!(await isOwed(reader))) continue;
      name = nameOf(reader);
    } catch {
      // A damaged record: counted, under its level in keys.
    }
    owed[reader.kind]++;
    if (owed.names.length < namesMax) owed.names.push(name);
  }
  return owed;
}

/** All that may be owed something of what these shards hold by now. */
async function* readersOf(
  store: OwingStore,
  shards: readonly ShardNumber[],
  sessions: KnownSessions | undefined,
): AsyncIterable<Reader> {
  // Whoever was promised something is read below, also where another node has taken it in.
  const barrier = () => Promise.all(store.stateShards.map((shard) => shard.barrier()));
  await barrier();
  // Groups first: what they hand to a member meanwhile is in its rows before it leaves theirs.
  for (const shard of store.stateShards) {
    for await (const rows of new Clients(shard, groupPrefix)) yield { kind: "groups", ...rows };
  }
  await barrier();
  const clientIds = await sessions?.listMaybeOwed(shards);
  if (clientIds === undefined) {
    for (const shard of store.stateShards) yield* sessionsIn(shard);
    return;
  }
  for (const clientId of clientIds) {
    const [shard, { prefix, subPrefix }] = [store.state(clientId), sessionKeys(clientId)];
    // In no line of `SessionListings`: freeing space must not wait for a fleet that comes back.
    const [entries, filters] = await Promise.all([
      listAll(shard, prefix),
      listAll(shard, subPrefix),
    ]);
    // It has ended meanwhile.
    if (entries.length === 0) continue;
    yield { kind: "sessions", client: keyLevel(clientId), entries, filters };
  }
}

async function* sessionsIn(shard: MapShard): AsyncIterable<Reader> {
  const subscriptions = new Clients(shard, subscriptionPrefix);
  for await (const { client, entries } of new Clients(shard, sessionPrefix)) {
    yield { kind: "sessions", client, entries, filters: await subscriptions.of(client) };
  }
}

function mayWait({ filter, shard, positionUs }: Want, interest: Store["interest"]): boolean {
  const lastMatchUs = interest.lastMatchUs(filter, shard);
  return lastMatchUs === undefined || lastMatchUs > positionUs;
}

function nameOf({ kind, client, entries }: Reader): string {
  const claim = entries.find(({ key }) => key.split("/")[2] === "claim");
  if (claim === undefined) return client;
  return kind === "groups" ? decodeGroup(claim.value) : decodeClaim(claim.value).clientId;
}

function visitOwed(reader: Reader, shards: readonly ShardNumber[], visitor: OwedVisitor): void {
  if (reader.kind === "groups") visitGroup(reader.entries, shards, visitor);
  else visitSession(reader.entries, reader.filters, shards, visitor);
}

function visitGroup(
  entries: readonly MapEntry[],
  shards: readonly ShardNumber[],
  { held, wanted }: OwedVisitor,
): void {
  let cursor: ReadonlyMap<ShardNumber, number> = new Map();
  let filter: string | undefined;
  for (const { key, value } of entries) {
    const field = key.split("/")[2];
    if (field === "claim") filter = sharedTopicFilter(decodeGroup(value));
    if (field === "cursor") cursor = decodeCursor(value).positions;
    if (field === "out") held(decodeAssigned(value).ref);
  }
  // Without a claim it is on its way out.
  if (filter === undefined) return;
  for (const shard of shards) wanted({ filter, shard, positionUs: cursor.get(shard) ?? 0 });
}

function visitSession(
  entries: readonly MapEntry[],
  subscriptions: readonly MapEntry[],
  shards: readonly ShardNumber[],
  { held, wanted }: OwedVisitor,
): void {
  let cursor: ReadonlyMap<ShardNumber, number> = new Map();
  for (const { key, value } of entries) {
    const field = key.split("/")[2];
    if (field === "cursor") cursor = decodeCursor(value).positions;
    if (field !== "out") continue;
    for (const { record } of inFlightOf({ key, value })) {
      const { source } = record;
      if (source.kind === "log") held(source.ref);
    }
  }
  for (const { value } of subscriptions) {
    const { subscription, start } = decodeSubscription(value);
    // A shared group counts for all its members.
    if (subscription.qos === 0 || sharedTopicFilter(subscription.filter) !== undefined) continue;
    for (const number of shards) {
      const positionUs = Math.max(cursor.get(number) ?? 0, start.get(number) ?? 0);
      wanted({ filter: subscription.filter, shard: number, positionUs });
    }
  }
}

function lower(floors: Floors, shard: ShardNumber, timeUs: number): void {
  const floorUs = floors.get(shard);
  if (floorUs !== undefined && timeUs < floorUs) floors.set(shard, timeUs);
}

type ClientEntries = { readonly client: string; readonly entries: readonly MapEntry[] };

/** The entries under a prefix, client by client, in the order of their keys. */
class Clients implements AsyncIterable<ClientEntries> {
  readonly #shard: MapShard;
  readonly #prefix: string;
  #page: MapEntry[] = [];
  #afterKey: string | undefined;
  #isEnd = false;

  constructor(shard: MapShard, prefix: string) {
    this.#shard = shard;
    this.#prefix = prefix;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<ClientEntries> {
    for (let first = await this.#peek(); first !== undefined; first = await this.#peek()) {
      const client = this.#clientOf(first);
      yield { client, entries: await this.#take(client) };
    }
  }

  /** The entries of one client. REQUIRES: asked in the order of keys. */
  async of(client: string): Promise<readonly MapEntry[]> {
    for (let first = await this.#peek(); first !== undefined; first = await this.#peek()) {
      const next = this.#clientOf(first);
      if (next === client) return this.#take(client);
      // Keys sort level by level, as text does where a level holds no "/".
      if (Buffer.compare(Buffer.from(next), Buffer.from(client)) > 0) return [];
      this.#page.shift();
    }
    return [];
  }

  async #take(client: string): Promise<MapEntry[]> {
    const entries: MapEntry[] = [];
    for (let first = await this.#peek(); first !== undefined; first = await this.#peek()) {
      if (this.#clientOf(first) !== client) break;
      entries.push(first);
      this.#page.shift();
    }
    return entries;
  }

  async #peek(): Promise<MapEntry | undefined> {
    if (this.#page.length === 0 && !this.#isEnd) {
      const from = this.#afterKey === undefined ? {} : { afterKey: this.#afterKey };
      this.#page = await this.#shard.list(this.#prefix, { ...pageBounds, ...from });
      this.#afterKey = this.#page.at(-1)?.key ?? this.#afterKey;
      this.#isEnd = !isFullPage(this.#page, pageBounds);
    }
    return this.#page[0];
  }

  #clientOf({ key }: MapEntry): string {
    const rest = key.slice(this.#prefix.length);
    const end = rest.indexOf("/");
    return end < 0 ? rest : rest.slice(0, end);
  }
}
