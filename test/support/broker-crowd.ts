// Who takes part in a history of a node: the whole crowd, or a few of it that a seed draws. What a
// history costs is mostly its deliveries, and most faults need one publisher and one subscriber.

import type { SeededRandom } from "../../src/base/index.ts";
import type { Crowd } from "./crowd-client.ts";
import { CrowdPublisher } from "./crowd-publisher.ts";
import { CrowdSubscriber } from "./crowd-subscriber.ts";

export type CrowdMembers = {
  readonly publishers: readonly CrowdPublisher[];
  readonly subscribers: readonly CrowdSubscriber[];
};

export function createWholeCrowd(crowd: Crowd): CrowdMembers {
  return { publishers: createPublishers(crowd), subscribers: createSubscribers(crowd) };
}

/** Two publishers and two subscribers; of each one has a durable session. */
export function drawSmallCrowd(crowd: Crowd): CrowdMembers {
  const { publishers, subscribers } = createWholeCrowd(crowd);
  const { random } = crowd;
  return { publishers: drawTwo(publishers, random), subscribers: drawTwo(subscribers, random) };
}

function drawTwo<T extends CrowdPublisher | CrowdSubscriber>(
  clients: readonly T[],
  random: SeededRandom,
): T[] {
  const first = random.pick(clients.filter(({ options }) => options.durable));
  return [first, random.pick(clients.filter((client) => client !== first))];
}

function createPublishers(crowd: Crowd): CrowdPublisher[] {
  return [
    new CrowdPublisher(crowd, { clientId: "p5", level: 5, durable: true }),
    new CrowdPublisher(crowd, { clientId: "p4", level: 4, durable: true }),
    new CrowdPublisher(crowd, { clientId: "e5", level: 5, durable: false, hasWills: true }),
    new CrowdPublisher(crowd, { clientId: "e4", level: 4, durable: false }),
  ];
}

function createSubscribers(crowd: Crowd): CrowdSubscriber[] {
  const five = { level: 5, durable: true } as const;
  const four = { level: 4, durable: true } as const;
  return [
    new CrowdSubscriber(crowd, { ...five, clientId: "s-all", receiveMaximum: 5 }, [
      { filter: "#", qos: 2 },
    ]),
    new CrowdSubscriber(crowd, { ...four, clientId: "s-shy", isShy: true }, [
      { filter: "a/+", qos: 1 },
    ]),
    new CrowdSubscriber(crowd, { ...five, clientId: "s-wide", hasWills: true }, [
      { filter: "a/#", qos: 1, identifier: 1 },
      { filter: "a/1", qos: 2, identifier: 2 },
      { filter: "b/#", qos: 2, identifier: 3 },
    ]),
    new CrowdSubscriber(crowd, { ...five, clientId: "s-fickle", receiveMaximum: 50 }, [
      { filter: "b/#", qos: 1 },
      { filter: "r/+", qos: 2, retainHandling: 1 },
      { filter: "a/2", qos: 2 },
      { filter: "a/1", qos: 1 },
    ]),
    new CrowdSubscriber(crowd, { ...four, clientId: "s-zero" }, [{ filter: "a/+", qos: 0 }]),
    new CrowdSubscriber(crowd, { level: 5, durable: false, clientId: "m5" }, [
      { filter: "#", qos: 1 },
    ]),
    new CrowdSubscriber(crowd, { level: 4, durable: false, clientId: "m4" }, [
      { filter: "a/#", qos: 2 },
      { filter: "r/#", qos: 1 },
    ]),
  ];
}
