// The store's error table.

import { defineErrors } from "../base/index.ts";

export const storeErrors = defineErrors({
  notLeader: {
    code: "STORE_NOT_LEADER",
    kind: "retry",
    message: "shard {shard} is led by another node ({leader})",
    help: "The write did not happen; try again, there or when a leader is known.",
  },
  replicaUnreached: {
    code: "STORE_REPLICA_UNREACHED",
    kind: "retry",
    message: "shard {shard} lies at other nodes, and the one that was asked has not answered",
    help: "The next one is asked. `flagstone cluster status` shows which nodes hold the shard.",
  },
  fateUnknown: {
    code: "STORE_FATE_UNKNOWN",
    kind: "retry",
    message: "whether a write to shard {shard} happened is not known",
    help: "Repeat it with the same writer or packet id, so that it counts once; or read it back.",
  },
  proposalRefused: {
    code: "STORE_PROPOSAL_REFUSED",
    kind: "retry",
    message: "a write to shard {shard} was refused and did not happen: {reason}",
    help: "Try again; when it goes on, look at the counters and the load of this node.",
  },
  blockAwaited: {
    code: "STORE_BLOCK_AWAITED",
    kind: "retry",
    message:
      "a block of shard {shard} is damaged here, and node {nodes} may have it but does not give it yet: " +
      "start that node, or say `flagstone cluster forget` if it is lost for good",
    help: "Readers wait, and miss nothing. The block counts as lost only when no voter has it.",
  },
  copyGone: {
    code: "STORE_COPY_GONE",
    kind: "retry",
    message: "another replica no longer gives {what}",
    help: "The replica asks for what it lacks once more.",
  },
  closed: {
    code: "STORE_CLOSED",
    kind: "closed",
    message: "the store is closed",
    help: "The node is stopping; connect again later.",
  },
  replicated: {
    code: "STORE_REPLICATED",
    kind: "invalid",
    message: "{dir} is a replica of a cluster, and no store of a process alone",
    help: "Ask the cluster by its nodes; or choose another folder.",
  },
  placeMissing: {
    code: "STORE_PLACE_MISSING",
    kind: "invalid",
    message: "a store needs a place: the option `dir` with a folder, or `memory` with a machine",
    help: "Name a folder, or give a MemoryMachine.",
  },
  inUse: {
    code: "STORE_IN_USE",
    kind: "invalid",
    message: 'cannot open the store in "{dir}": another process has it open',
    help: "Close the other process's store, or choose another folder.",
  },
  failed: {
    code: "STORE_FAILED",
    kind: "internal",
    message: "the store has failed and takes no writes: {reason}",
    help: "The node ends with exit code 5. Mend what the reason names, mostly the volume, then start again.",
  },
  full: {
    code: "STORE_DISK_FULL",
    kind: "limit",
    message: "no space is left for new messages",
    help: "Free space on the volume or drop old generations; writing resumes by itself.",
  },
  bufferFull: {
    code: "STORE_WRITE_BUFFER_FULL",
    kind: "retry",
    message: "the write buffer is at its limit of {limitBytes} bytes",
    help: "The volume is slower than the publishers; raise writeBuffer or slow them down.",
  },
  syncFailed: {
    code: "STORE_SYNC_FAILED",
    kind: "internal",
    message: "what was written to {slab} could not be made durable: {reason}",
    help: "The node ends with exit code 5. Look at the volume; the next start replays the log.",
  },
  quotaExceeded: {
    code: "STORE_QUOTA_EXCEEDED",
    kind: "limit",
    message: "group {group} has used its quota of {quotaBytes} bytes",
    help: "Let sessions read what waits for them, drop old generations, or raise the quota.",
  },
  volumeLow: {
    code: "STORE_VOLUME_LOW",
    kind: "limit",
    message: "the volume of {dir} has {freeBytes} bytes left, and new messages are refused",
    help: "Free space on the volume; writing resumes by itself.",
  },
  entryTooLarge: {
    code: "STORE_ENTRY_TOO_LARGE",
    kind: "invalid",
    message: "an entry of {sizeBytes} bytes is above the limit of {limitBytes} bytes",
    help: "Send smaller messages; with the store alone, the log's record limit can be raised.",
  },
  txConflict: {
    code: "STORE_TX_CONFLICT",
    kind: "conflict",
    message: "the transaction conflicted with others {attempts} times",
    help: "Try again; lower the contention on the keys it reads.",
  },
  preconditionFailed: {
    code: "STORE_PRECONDITION_FAILED",
    kind: "conflict",
    message: "{key} was expected to be {expected}",
    help: "Read the key again and decide anew.",
  },
  guardFailed: {
    code: "STORE_GUARD_FAILED",
    kind: "conflict",
    message: "{key} has been written by somebody else",
    help: "The writer has lost its claim; it must stop.",
  },
  ownerFenced: {
    code: "STORE_OWNER_FENCED",
    kind: "conflict",
    message: "an owner of {publisher} that has been replaced tried to write",
    help: "The session was taken over; the older connection must end.",
  },
  writerFenced: {
    code: "STORE_WRITER_FENCED",
    kind: "conflict",
    message: "writer {writer} was opened again with a newer epoch",
    help: "Only the newest opener of a writer may append.",
  },
  writerGap: {
    code: "STORE_WRITER_GAP",
    kind: "invalid",
    message: "writer {writer} skipped from sequence {last} to {got}",
    help: "Append in sequence, beginning at 1 after opening.",
  },
  argumentInvalid: {
    code: "STORE_ARGUMENT_INVALID",
    kind: "invalid",
    message: "{argument} must be {wanted}",
    help: "Nothing was written; correct the call.",
  },
  keyInvalid: {
    code: "STORE_KEY_INVALID",
    kind: "invalid",
    message: "a key of a map database cannot be written: {reason}",
    help: "Keys are at most 64 KiB of text without U+0000; escape foreign text.",
  },
  limitReached: {
    code: "STORE_LIMIT_REACHED",
    kind: "limit",
    message: "{limit} is limited to {max}",
    help: "Use less of it, or raise the limit of that name.",
  },
  slabCorrupt: {
    code: "STORE_SLAB_CORRUPT",
    kind: "corrupt",
    message: "slab {slab} holds damaged bytes: {reason}",
    help: "The slab is set aside and rebuilt from the log as far as the log reaches.",
  },
  replicaDamaged: {
    code: "STORE_REPLICA_DAMAGED",
    kind: "corrupt",
    message:
      "the replica in {dir} has lost rows ({reason}) that it cannot make good; the other " +
      "members have them: say `flagstone cluster join` with an empty directory, a new name in " +
      "cluster.node and neither cluster.seeds nor cluster.expect, start that, and then say " +
      "`flagstone cluster forget` with the number of this node; where the others are no majority, see " +
      "`flagstone cluster recover`",
    help: "It would answer otherwise than the other replicas, so it does not start.",
  },
  shardCorrupt: {
    code: "STORE_SHARD_CORRUPT",
    kind: "corrupt",
    message: "shard {shard} holds an entry that cannot be read: {reason}",
    help: "Start with onDamage: quarantine to set the damage aside.",
  },
  formatNewer: {
    code: "STORE_FORMAT_NEWER",
    kind: "invalid",
    message: "{what} was written by a newer version (format {version})",
    help: "Use the version of Flagstone that wrote it, or a newer one.",
  },
  databaseMissing: {
    code: "STORE_DATABASE_NOT_FOUND",
    kind: "invalid",
    message: "there is no database {database}",
    help: "List the databases and use one of their names.",
  },
  shardMissing: {
    code: "STORE_SHARD_NOT_FOUND",
    kind: "invalid",
    message: "there is no such shard: {shard}",
    help: "List the shards and use one of their numbers.",
  },
  holdMissing: {
    code: "STORE_HOLD_NOT_FOUND",
    kind: "invalid",
    message: "there is no hold {hold} in database {database}",
    help: "List the holds and use one of their names.",
  },
  databaseExists: {
    code: "STORE_DATABASE_EXISTS",
    kind: "invalid",
    message: "there is a database {database} already",
    help: "Choose another name, or alter the one that is there.",
  },
  databaseInvalid: {
    code: "STORE_DATABASE_INVALID",
    kind: "invalid",
    message: "database {database} cannot be made like this: {reason}",
    help: "Correct what the reason names.",
  },
  databaseBuiltIn: {
    code: "STORE_DATABASE_BUILT_IN",
    kind: "invalid",
    message: "database {database} belongs to the node and cannot be dropped",
    help: "Drop its generations, or end the sessions that fill it.",
  },
  databaseNeeded: {
    code: "STORE_DATABASE_NEEDED",
    kind: "conflict",
    message: "database {database} is needed by {by}",
    help: "Release the holds and let the sessions read, or purge them; take its topics away if it is still written to. `--force` drops it all the same.",
  },
  databaseDropLate: {
    code: "STORE_DATABASE_DROP_LATE",
    kind: "retry",
    message:
      "database {database} was not dropped: at each attempt the last look for who needs it was more than {seconds} s old at the commit, or a hold or a change came between",
    help: "Nothing of it is gone. See `cluster status` for nodes that are slow or cut off, and try again, at best at the leader of its shards. `--force` drops it without that look, whoever needs it.",
  },
  layoutUnfit: {
    code: "STORE_LAYOUT_UNFIT",
    kind: "invalid",
    message: "database {database} has layout map: it has no generations, retention or routes",
    help: "Name a database of layout log.",
  },
  databaseDropped: {
    code: "STORE_DATABASE_DROPPED",
    kind: "retry",
    message: "database {database} was dropped while it was used",
    help: "Try again: its topics belong to another database now.",
  },
  databaseUnready: {
    code: "STORE_DATABASE_UNREADY",
    kind: "retry",
    message: "database {database} was made, and not all of its shards have a leader yet",
    help: "It takes its topics as soon as a majority of the nodes has opened it: see `cluster status`.",
  },
  shardsFixed: {
    code: "STORE_SHARDS_FIXED",
    kind: "invalid",
    message: "database {database} has {shards} shards; {wanted} are asked for",
    help: "The number is fixed at creation: set it back, or make another database.",
  },
  layoutFixed: {
    code: "STORE_LAYOUT_FIXED",
    kind: "invalid",
    message: "database {database} has layout {layout}; {wanted} is asked for",
    help: "The layout is fixed at creation: set it back, or make another database.",
  },
  layoutUnknown: {
    code: "STORE_LAYOUT_UNKNOWN",
    kind: "invalid",
    message: "{what} has layout {layout}, which this build does not know",
    help: "Use the version of Flagstone that wrote it, or a newer one.",
  },
  workCancelled: {
    code: "STORE_WORK_CANCELLED",
    kind: "closed",
    message: "{work} was cancelled",
    help: "Start it again; what was done by then stands.",
  },
  subscriptionInvalid: {
    code: "STORE_SUBSCRIPTION_INVALID",
    kind: "invalid",
    message: "the {what} of a subscription cannot be {value}",
    help: "Numbers are whole and from 0 on; filters are a list; positions and starts are Maps.",
  },
  positionForeign: {
    code: "STORE_POSITION_FOREIGN",
    kind: "invalid",
    message: "these positions are of store {found}, and this is store {store}",
    help: "Open the store that they were taken from; or begin anew, with an empty Map or `tail()`.",
  },
  positionGone: {
    code: "STORE_POSITION_GONE",
    kind: "invalid",
    message: "these positions name shard {shard}, which no log database of this store has",
    help: "Its database was dropped, with what was unread. Delete that shard from the positions to go on with the others; a new database of the same name is read from its beginning.",
  },
  batchMalformed: {
    code: "STORE_BATCH_MALFORMED",
    kind: "corrupt",
    message: "these bytes are no sparse batch: {reason}",
    help: "End the connection, and subscribe again from the positions of the batches before.",
  },
  blockCorrupt: {
    code: "STORE_BLOCK_CORRUPT",
    kind: "corrupt",
    message: "a block of messages is damaged: {reason}",
    help: "The block is copied to quarantine and counted; replicas send an intact copy.",
  },
  rowCorrupt: {
    code: "STORE_ROW_CORRUPT",
    kind: "corrupt",
    message: "a {row} row of a slab's index is damaged: {reason}",
    help: "The slab is set aside and rebuilt from its blocks and the log.",
  },
  topicsCorrupt: {
    code: "STORE_TOPICS_CORRUPT",
    kind: "corrupt",
    message: "the learned topics of a slab contradict themselves: {reason}",
    help: "The slab is set aside and rebuilt from the log or a replica.",
  },
  versionUnknown: {
    code: "STORE_VERSION_UNKNOWN",
    kind: "invalid",
    message: "a {row} row has format version {version}; this build reads up to {versionMax}",
    help: "The data was written by a newer release: start that release, or a newer one.",
  },
  generationCurrent: {
    code: "STORE_GENERATION_CURRENT",
    kind: "invalid",
    message: "generation {generation} is being written and cannot be dropped",
    help: "Rotate first, then drop the generation that was current.",
  },
  generationUnknown: {
    code: "STORE_GENERATION_UNKNOWN",
    kind: "invalid",
    message: "there is no generation {generation} in this shard",
    help: "List the generations of the shard for those that exist.",
  },
});
