// The face of the topic room.

export { CachedTrie, type CachedTrieCounters } from "./cached-trie.ts";
export * from "./errors.ts";
export {
  covers,
  filterTextMatches,
  formatSubscriptionFilter,
  intersects,
  isSharedFilter,
  type Levels,
  matches,
  parseSubscriptionFilter,
  parseTopicFilter,
  type SubscriptionFilter,
  subscriptionFilterFault,
  type TopicFilter,
  topicAsFilter,
  topicFilterFault,
} from "./filter.ts";
export { HitRate } from "./hit-rate.ts";
export { PackedTrie } from "./packed-trie.ts";
export { TopicIndex } from "./topic-index.ts";
export { FilterTrie, type Visit } from "./trie.ts";
export {
  hasWildcard,
  isDollarTopic,
  levelEnd,
  ownWord,
  parseTopicName,
  rememberedTopicMax,
  splitTopic,
  type TopicFault,
  type TopicLimits,
  topicBytesMax,
  topicLimitsDefault,
  topicLimitsHighest,
  topicLimitsWidest,
  topicNameFault,
} from "./words.ts";
