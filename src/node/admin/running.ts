// What a ready node offers its HTTP interface: the faces of broker, sessions and store, in the shape
// that the admin room asks for.

import {
  type AccessControl,
  adminErrors,
  type ClientInfo,
  type ClientsPort,
  type DoorPort,
  type OutgoingMessage,
  type ReachPort,
  type RunningParts,
} from "../../admin/index.ts";
import { type Clock, systemRandom } from "../../base/index.ts";
import {
  type Broker,
  type ClientView,
  hashForScram,
  hashPassword,
  parseRuleFile,
} from "../../broker/index.ts";
import { createFrame, type Properties } from "../../mqtt/index.ts";
import { createUnreadLook, owedReaders } from "../../session/index.ts";
import type { NodeParts, SecurityFace, StoreMember } from "../assemble.ts";

type Secured = Pick<SecurityFace, "users" | "rules" | "replaceRules">;
type RunningOf = Pick<NodeParts, "broker" | "store" | "member"> & {
  readonly security?: Secured;
  readonly clock: Clock;
};

export function runningPartsOf(parts: RunningOf): RunningParts {
  const { broker, store, security, member, clock } = parts;
  if (broker === undefined || security === undefined) {
    if (member === undefined) throw new Error("a node by itself has a broker");
    return storeNodeOf({ store, member, clock });
  }
  return {
    access: accessControl(security, broker, clock),
    clients: clientsPort(broker),
    door: doorPort(broker),
    sessions: broker.sessions.inspector,
    sharedGroups: broker.sessions.sharedGroups,
    retained: broker.sessions.retained,
    store: member === undefined ? store : historyAt(member, store),
    operator: store.operator,
    owedIn: (shards) =>
      owedReaders(store, shards, member && createUnreadLook(store, clock), broker.sessions),
    giveUp: (shards) => broker.sessions.inspector.giveUp(shards),
    tap: broker.tap,
    ...(member === undefined ? {} : { cluster: member.port, reach: reachAt(member, store) }),
    publish: (message) => broker.publish(ownMessage(message)),
  };
}

function reachAt(member: StoreMember, store: NodeParts["store"]): ReachPort {
  const explained = (error: unknown): never => {
    throw member.port.explain(error);
  };
  const states = async (clientId?: string): Promise<void> => {
    const shards = clientId === undefined ? store.stateShards : [store.state(clientId)];
    await Promise.all(shards.map((shard) => shard.barrier()));
  };
  const logs = async (database?: string): Promise<void> => {
    await store.catalogueBarrier?.();
    const shards =
      database === undefined
        ? store.logShards
        : store.operator.shards(database).map(({ number }) => number);
    await Promise.all(shards.map((shard) => store.barrier(shard)));
  };
  return {
    states: (clientId) => states(clientId).catch(explained),
    logs: (database) => logs(database).catch(explained),
    database: async (name = "messages") => {
      if (store.operator.databases().some((each) => each.name === name)) return;
      await store.catalogueBarrier?.()?.catch(explained);
    },
  };
}

/** A replica that lags, or is without its copy, would seem whole to who reads history. */
function historyAt(member: StoreMember, store: NodeParts["store"]): RunningParts["store"] {
  const checkCopies = (): void => {
    const shard = member.outOfDate().find((group) => store.logShards.includes(group));
    if (shard !== undefined) throw adminErrors.noCopy({ shard, where: "another node" });
  };
  return {
    subscribe: (options) => store.subscribe(options),
    tail: () => {
      checkCopies();
      return store.tail();
    },
    reachLogs: async () => {
      checkCopies();
      await reachAt(member, store).logs();
    },
    get logShards() {
      return store.logShards;
    },
  };
}

type MemberOf = Pick<NodeParts, "store"> & {
  readonly member: StoreMember;
  readonly clock: Clock;
};

function storeNodeOf({ store, member, clock }: MemberOf): RunningParts {
  const unserved = (what: string): never => {
    throw adminErrors.unserved({ what });
  };
  return {
    get access() {
      return unserved("users and rules");
    },
    get clients() {
      return unserved("clients");
    },
    get door() {
      return unserved("clients");
    },
    get sessions() {
      return unserved("sessions");
    },
    get sharedGroups() {
      return unserved("shared subscriptions");
    },
    get retained() {
      return unserved("retained messages");
    },
    get tap() {
      return unserved("traces");
    },
    store: historyAt(member, store),
    operator: store.operator,
    owedIn: (shards) => owedReaders(store, shards, createUnreadLook(store, clock)),
    giveUp: async () => undefined,
    cluster: member.port,
    reach: reachAt(member, store),
    publish: async (message) => {
      if (message.retain) unserved("retained messages");
      const { topic, qos, frame, expiryOffset, messageExpiryS: expiryS } = ownMessage(message);
      const expiryUs = expiryS === undefined ? 0 : clock.wallUs() + expiryS * 1_000_000;
      await member.append({
        topic,
        publisher: "",
        form: "v5",
        qos,
        retain: false,
        expiryUs,
        expiryOffset,
        frame,
        keep: true,
        evidence: undefined,
      });
    },
  };
}

const protocols: Readonly<Record<number, string>> = { 3: "3.1", 4: "3.1.1", 5: "5" };

function clientsPort(broker: Broker): ClientsPort {
  const { clients } = broker;
  return {
    list: async (query, slices) => {
      const page = await clients.list(query, slices);
      return { ...page, clients: page.clients.map(clientInfo) };
    },
    live: (query, slices) => clients.live(query, slices),
    get: (clientId) => {
      const found = clients.get(clientId);
      return found === undefined ? undefined : clientInfo(found);
    },
    kick: (clientId) => clients.kick(clientId),
  };
}

function doorPort(broker: Broker): DoorPort {
  return {
    get isShut() {
      return broker.isDoorShut;
    },
    get count() {
      return broker.counts().connections;
    },
    shut: (isForGood) => broker.shutDoor(isForGood),
    open: () => broker.openDoor(),
    moveSome: (countMax) => broker.moveSome(countMax),
  };
}

function clientInfo({ user, protocol, ...view }: ClientView): ClientInfo {
  return {
    ...view,
    ...(user === undefined ? {} : { user }),
    protocol: protocols[protocol] ?? String(protocol),
  };
}

function ownMessage(message: OutgoingMessage): Parameters<Broker["publish"]>[0] {
  const { topic, payload, qos, retain, messageExpiryS } = message;
  const { contentType, responseTopic, userProperties } = message;
  const properties: Properties = {
    ...(messageExpiryS === undefined ? {} : { messageExpiryS }),
    ...(contentType === undefined ? {} : { contentType }),
    ...(responseTopic === undefined ? {} : { responseTopic }),
    ...(userProperties.length === 0
      ? {}
      : { userProperties: userProperties.map(([name, value]) => [name, value] as const) }),
  };
  const frame = createFrame({ topic, payload: Buffer.from(payload), qos, retain, properties });
  return {
    topic,
    qos,
    retain,
    delayS: 0,
    version: 5,
    messageExpiryS,
    frame: frame.bytes,
    expiryOffset: frame.expiryOffset,
  };
}

function accessControl(security: Secured, { rights }: Broker, clock: Clock): AccessControl {
  const { users, rules } = security;
  return {
    users: () => users.list(),
    putUser: async (name, password, isScram, expect) => {
      const bytes = Buffer.from(password);
      const hash = isScram
        ? await hashForScram(bytes, systemRandom)
        : await hashPassword(bytes, systemRandom);
      return users.put(name, hash, clock.wallUs(), expect);
    },
    removeUser: (name) => users.remove(name),
    rules: () => rules.text,
    replaceRules: (text) => security.replaceRules(text),
    checkRules: (text) => {
      parseRuleFile(text);
    },
    rightsOf: async (user) => {
      const client = await rights.clientOf({ clientId: "", user });
      return (action, topic) => client !== undefined && rights.may(action, client, topic);
    },
  };
}
