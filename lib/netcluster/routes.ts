import type { NCChannelConfig } from './config.js'
import { controlChannel } from './names.js'
import { partialMatcher } from './pattern.js'

/**
 * Maps each channel to the channels that receive its messages: the channel itself, followed by those that match its
 * `propagatetochannels` pattern. The `control` channel is included only if the pattern contains the word `control`, so
 * `.*` doesn't match it.
 */
export function buildRoutes(channels: ReadonlyMap<string, Required<NCChannelConfig>>): Map<string, readonly string[]> {
  const routes = new Map<string, readonly string[]>()
  for (const [name, { propagatetochannels }] of channels) {
    routes.set(name, [name, ...forwardingTargets(name, propagatetochannels, [...channels.keys()])])
  }
  return routes
}

function forwardingTargets(name: string, pattern: false | string, channels: readonly string[]): readonly string[] {
  if (pattern === false) return []
  const matches = partialMatcher(pattern)
  const namesControl = pattern.includes(controlChannel)
  return channels.filter((other) => other !== name && matches(other) && (other !== controlChannel || namesControl))
}
