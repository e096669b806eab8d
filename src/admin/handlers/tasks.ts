// Tasks: those of this node, and on a cluster its moves, which are of all nodes and for admins.

import { storeErrors } from "../../store/index.ts";
import { parseTopicFilter, topicLimitsHighest } from "../../topic/index.ts";
import { listOfNodes } from "../all-nodes.ts";
import * as answers from "../contract/answers.ts";
import { adminErrors } from "../errors.ts";
import { checkRole } from "../guard.ts";
import { given, type Handlers, type Running } from "../handler-types.ts";
import { checkRange } from "../history.ts";
import type { AdminHost, MovesPort } from "../ports.ts";
import type { Tasks } from "../tasks.ts";

export type TaskHandlers = Handlers<
  "listTasks" | "getTask" | "startTask" | "removeTask" | "steerTask" | "throttleTask"
>;

export function taskHandlers(host: AdminHost, tasks: Tasks, running: Running): TaskHandlers {
  const moves = (): MovesPort | undefined => host.running()?.cluster?.moves;
  const movesOf = (id: string) => (/^(move|join)-/.test(id) ? moves() : undefined);
  const cannot = (verb: string, id: string): Error => {
    const { state } = (movesOf(id) ?? tasks).get(id);
    return adminErrors.taskState({ task: id, state, verb });
  };
  return {
    listTasks: () =>
      listOfNodes(host, "tasks", answers.task, [...(moves()?.list() ?? []), ...tasks.list()]),
    getTask: ({ params: { task } }) => (movesOf(task) ?? tasks).get(task),
    startTask: ({ body: { kind, ...options } }, caller) => {
      const { operator } = running();
      if (kind === "drop") checkRole(caller, "admin", "to drop what is stored");
      if (options.filter !== undefined) parseTopicFilter(options.filter, topicLimitsHighest);
      checkRange(options);
      const named = operator.databases().find(({ name }) => name === options.database);
      if (named?.layout === "map" && (kind === "export" || kind === "drop")) {
        throw storeErrors.layoutUnfit({ database: named.name });
      }
      return tasks.start(kind, given(options));
    },
    removeTask: async ({ params: { task } }) => {
      if (movesOf(task) !== undefined) throw cannot("forget", task);
      await tasks.remove(task);
      return { done: true };
    },
    steerTask: ({ params: { task, verb } }, caller) => {
      const port = movesOf(task);
      if (port !== undefined) {
        checkRole(caller, "admin", "to steer the cluster");
        return port.steer(task, verb);
      }
      const begins = verb === "resume" && tasks.get(task).kind === "drop";
      if (begins) checkRole(caller, "admin", "to drop what is stored");
      return tasks.steer(task, verb);
    },
    throttleTask: ({ params: { task }, body: { bytesPerSecond } }) => {
      const port = movesOf(task);
      if (port === undefined) throw cannot("throttle", task);
      return port.steer(task, "throttle", bytesPerSecond);
    },
  };
}
