// MQTT on an open store: users and rules, sessions, broker, listeners. It is the same for a node by
// itself and for a member of a cluster.
//
// Two steps, with the store's own start between them: its replay must know the filters of durable
// sessions. Nothing listens before the second.

import { type Closer, toError } from "../base/index.ts";
import {
  type BrokerComponents,
  createBroker,
  type References,
  type StoredRules,
} from "../broker/index.ts";
import type { NodeChannel } from "../cluster/index.ts";
import {
  consumedFloors,
  createSessions,
  createUnreadLook,
  type SessionComponents,
  type SessionNodes,
} from "../session/index.ts";
import type { LocalStore } from "../store/index.ts";
import type { AssembleContext, Assembled, NodeParts } from "./assemble.ts";
import { InsideFace } from "./embed/inside.ts";
import { insideUser } from "./embed/subscription.ts";
import { openListeners } from "./listeners.ts";
import { brokerSettings, sessionSettings } from "./room-settings.ts";
import { openSecurity, type SecurityMembers } from "./security/security.ts";
import { version } from "./version.ts";

/** What stands below. */
export type Place = {
  readonly store: LocalStore;
  /** Of a member of a cluster: words to the other nodes. */
  readonly channel?: NodeChannel;
  readonly peers?: BrokerComponents["peers"];
  readonly sysOfNodes?: BrokerComponents["sysOfNodes"];
  readonly isStuck?: () => boolean;
  readonly references?: References;
  readonly members?: SecurityMembers;
  /** The same as sessions speak them. */
  readonly nodes?: SessionNodes;
  readonly createAcross?: SessionComponents["createAcross"];
  readonly createGroups?: SessionComponents["createGroups"];
};

export type Serving = {
  readonly rules: StoredRules;
  /** After the store has started. The closer owns what it opens. */
  begin(): Promise<
    Pick<Assembled, "listeners" | "security"> & { parts: Pick<NodeParts, "broker" | "inside"> }
  >;
};

/** Before the store starts. @throws what users, rules and stored sessions refuse to be read with. */
export async function prepareServing(
  context: AssembleContext,
  closer: Closer,
  { store, members, ...place }: Place,
): Promise<Serving> {
  const { peers, isStuck, references, sysOfNodes, nodes, createAcross, createGroups } = place;
  const { settings, components } = context;
  const { clock, random, logger, network, phase } = components;
  const { exchanges = [], memoryBytes = () => 0 } = components;
  const { meta } = store;
  const isShared = nodes !== undefined;
  const security = await openSecurity(settings, {
    clock,
    random,
    logger,
    meta,
    members,
    exchanges,
  });
  closer.defer(() => security.close());
  const hooks = phase === undefined ? {} : { phase };
  const broker = createBroker(brokerSettings(settings), {
    network,
    clock,
    random,
    logger,
    store,
    memoryBytes,
    heapBytes: components.heapBytes,
    collectGarbage: components.collectGarbage,
    version,
    access: security.access,
    rightsSource: security.rightsSource,
    hooks: components.hooks ?? [],
    reservedUser: insideUser,
    sysOfNodes,
    ...(peers === undefined ? {} : { peers }),
    ...(isStuck === undefined ? {} : { isStuck }),
    ...(references === undefined ? {} : { references }),
    createSessions: (ports) =>
      createSessions(sessionSettings(settings), {
        store,
        clock,
        logger,
        nodes,
        createAcross,
        createGroups,
        ...ports,
        ...hooks,
      }),
  });
  context.began("loading the filters of durable sessions");
  await broker.load();
  store.useConsumed(() => {
    const look = isShared ? createUnreadLook(store, clock, { passesDropped: true }) : undefined;
    // Of the shards that are open. A replica that lags has dropped less, and so frees less.
    const shards = [...store.tail().keys()];
    const oldestUs = (shard: number): number =>
      store.operator.generations(shard).find(({ state }) => state !== "dropping")?.fromUs ?? 0;
    const keptFromUs = new Map(shards.map((shard) => [shard, oldestUs(shard)]));
    return consumedFloors(store, broker.sessions, look, keptFromUs, (reader, error) => {
      const advice = "nothing counts as consumed until it is ended: see `flagstone sessions end`";
      logger.error("session.record_corrupt", { reader, error: toError(error), advice });
    });
  });
  return {
    rules: security.rules,
    begin: async () => {
      await security.loadDecoyKey();
      closer.own(broker);
      broker.start();
      // Loops of the program end while the broker can still take their acknowledgements.
      const inside = closer.own(new InsideFace({ store, clock, broker, node: nodes?.node }));
      const listeners = closer.own(
        await openListeners(settings, {
          listen: (name, at, options) => broker.listen(at, security.termsOf(name), options),
          certificates: security.certificates,
        }),
      );
      security.onChange(() => broker.recheck());
      security.onReload(() => broker.rights.service?.refreshAll());
      return { listeners: listeners.bound, security, parts: { broker, inside } };
    },
  };
}
