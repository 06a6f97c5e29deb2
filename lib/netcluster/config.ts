import ipaddr from 'ipaddr.js'
import { refuse } from '../common/arguments.js'
import { checkFlag, checkInteger, checkText, OptionReader } from '../common/options.js'
import { TelepathineError } from '../common/errors.js'
import { coercePort, isUnspecified, parseAddress } from '../net/address/address.js'
import { checkKeys } from '../peer/option-checks.js'
import { readSettings } from '../common/disk/settings.js'
import { channelNameFault, controlChannel } from './names.js'
import { patternFault } from './pattern.js'

/** The rules of a channel for messages that its agents emit. The other agents of the same channel always get them. */
export interface NCChannelConfig {
  /**
   * Other channels that receive the messages: none, or those with a match for a regular expression. A pattern reaches
   * `control` only if it contains that word. Default false.
   */
  propagatetochannels?: false | string
  /** Whether the servers of other machines receive the messages. Never allowed for `control`. Default false. */
  propagatetonet?: boolean
  /** Whether the messages are printed. Default false. */
  dumptoconsole?: boolean
}

/** Configuration of an {@link NCServer}. Only `channels` is required. */
export interface NCConfig {
  /** The rules of each channel, by name. Must include `control`. */
  channels: Readonly<Record<string, NCChannelConfig>>
  /** Whether to connect to servers of other machines. Default true. */
  connecttonet?: boolean
  /** IPv4 multicast group for discovery. Default `224.0.0.0`. */
  addr?: string
  /** UDP port of the multicast group. A file or a JavaScript program can give a string of digits. Default 4454. */
  port?: number
  /** Servers to join through, each `host:port`, in addition to those found by multicast. Default none. */
  seeds?: readonly string[]
  /**
   * The address that other servers dial, `host:port`. Port 0 chooses a free one. Default: the first address of this
   * machine in a network, and port 0.
   */
  listen?: string
  /** Name of the cluster. Servers of different clusters never connect. Default `netcluster`. */
  cluster?: string
  /** Pre-shared key, or a list: the first encrypts, all decrypt. Default none: every server in reach can connect. */
  network?: string | readonly string[]
  /** Whether messages from the network are printed. Default true. */
  dumpnet?: boolean
  /** Whether requests on `control` are answered. Default true. */
  startcontrol?: boolean
  /**
   * Folder of the sockets. Default: `netcluster` in `$XDG_RUNTIME_DIR`, or else `netcluster-<uid>` in the system's
   * folder for temporary files.
   */
  socketdir?: string
}

/** A valid configuration with all defaults. */
export interface ServerSettings extends Readonly<
  Required<Omit<NCConfig, 'channels' | 'network' | 'listen' | 'socketdir'>>
> {
  readonly channels: ReadonlyMap<string, Readonly<Required<NCChannelConfig>>>
  readonly network: string | readonly string[] | undefined
  readonly listen: string | undefined
  readonly socketdir: string | undefined
}

const channelsMax = 1_000
const seedsMax = 1_000

/** The configuration of a server until another one is set. */
export const defaultConfig: NCConfig = {
  connecttonet: false,
  channels: {
    control: { propagatetochannels: false, propagatetonet: false, dumptoconsole: false },
    A: { propagatetochannels: '.*', propagatetonet: false, dumptoconsole: false },
    B: { propagatetochannels: '.*', propagatetonet: false, dumptoconsole: false },
  },
}

/**
 * Reads a configuration from a JSON file, which may have comments and trailing commas. The content is checked when a
 * server starts with it.
 * @throws TelepathineError `ERR_OPTION` with file, line and column
 * @throws the system's errors for the file
 */
export async function readConfig(path: string): Promise<NCConfig> {
  return (await readSettings(path)) as NCConfig
}

/**
 * Checks a configuration and adds the defaults.
 * @throws TelepathineError `ERR_OPTION`
 */
export function checkConfig(config: unknown): ServerSettings {
  if (!isObject(config)) throw refuse('configuration', config, 'an object with the key channels')
  const {
    channels,
    connecttonet = true,
    addr = '224.0.0.0',
    port = 4454,
    seeds = [],
    listen,
    cluster = 'netcluster',
    network,
    dumpnet = true,
    startcontrol = true,
    socketdir,
  } = configKeys.read(config)
  if (!isMulticast(addr)) throw refuseKey('addr', addr, 'an IPv4 multicast address, 224.0.0.0 to 239.255.255.255')
  if (listen !== undefined && !isReachable(listen)) {
    throw refuseKey('listen', listen, 'an address host:port that other machines can dial')
  }
  return Object.freeze({
    channels: checkChannels(channels),
    connecttonet: checkFlag('configuration: connecttonet', connecttonet),
    addr,
    port: checkInteger('configuration: port', coercePort(port), 1, 65_535),
    seeds: checkSeeds(seeds),
    listen,
    cluster: checkText('configuration: cluster', cluster, 255),
    network: checkNetwork(network),
    dumpnet: checkFlag('configuration: dumpnet', dumpnet),
    startcontrol: checkFlag('configuration: startcontrol', startcontrol),
    socketdir: socketdir === undefined ? undefined : checkText('configuration: socketdir', socketdir),
  })
}

const configKeys = new OptionReader<NCConfig>(
  [
    'channels',
    'connecttonet',
    'addr',
    'port',
    'seeds',
    'listen',
    'cluster',
    'network',
    'dumpnet',
    'startcontrol',
    'socketdir',
  ],
  { source: 'configuration' },
)

function checkChannels(value: unknown): ServerSettings['channels'] {
  const channels = new Map<string, Readonly<Required<NCChannelConfig>>>()
  if (!isObject(value)) throw refuseKey('channels', value, 'an object with a key for each channel')
  for (const [name, rules] of Object.entries(value)) {
    const fault = channelNameFault(name)
    if (fault !== undefined) throw refuseKey('each key of channels', name, fault)
    channels.set(name, checkRules(name, rules))
  }
  if (!channels.has(controlChannel)) {
    throw refuseKey('channels', [...channels.keys()].join(', '), `an object that includes ${controlChannel}`)
  }
  if (channels.size > channelsMax) throw refuseKey('channels', channels.size, `at most ${channelsMax} channels`)
  return channels
}

function checkSeeds(seeds: unknown): readonly string[] {
  const rule = `a list of at most ${seedsMax} addresses host:port`
  if (!Array.isArray(seeds) || seeds.length > seedsMax) throw refuseKey('seeds', seeds, rule)
  for (const seed of seeds as readonly unknown[]) if (!isAddress(seed, 1)) throw refuseKey('seeds', seed, rule)
  return seeds as readonly string[]
}

/** Checks the keys now, before a reload closes the current network. The error does not show them. */
function checkNetwork(network: unknown): ServerSettings['network'] {
  if (network === undefined) return undefined
  try {
    checkKeys(network)
    return network as ServerSettings['network']
  } catch (error) {
    throw new TelepathineError('ERR_OPTION', `configuration: ${(error as Error).message.replace(/^option /, '')}`)
  }
}

function checkRules(name: string, value: unknown): Readonly<Required<NCChannelConfig>> {
  const prefix = `channels.${name}`
  const {
    propagatetochannels: to = false,
    propagatetonet = false,
    dumptoconsole = false,
  } = new OptionReader<NCChannelConfig>(['propagatetochannels', 'propagatetonet', 'dumptoconsole'], {
    source: 'configuration',
    path: prefix,
    refusesArrays: true,
  }).read(value)
  const fault = to === false ? undefined : patternFault(to)
  if (fault !== undefined) throw refuseKey(`${prefix}.propagatetochannels`, to, `false or ${fault}`)
  checkFlag(`configuration: ${prefix}.propagatetonet`, propagatetonet)
  if (propagatetonet && name === controlChannel) {
    throw refuseKey(`${prefix}.propagatetonet`, true, 'false: a server cannot be controlled from the network')
  }
  checkFlag(`configuration: ${prefix}.dumptoconsole`, dumptoconsole)
  return Object.freeze({ propagatetochannels: to, propagatetonet, dumptoconsole })
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

function isMulticast(value: unknown): boolean {
  return ipaddr.IPv4.isValidFourPartDecimal(String(value)) && ipaddr.IPv4.parse(String(value)).range() === 'multicast'
}

function isAddress(value: unknown, portMin: 0 | 1): boolean {
  try {
    parseAddress(value, portMin)
    return true
  } catch {
    return false
  }
}

function isReachable(value: unknown): boolean {
  return isAddress(value, 0) && !isUnspecified(parseAddress(value).host)
}

function refuseKey(key: string, value: unknown, rule: string): TelepathineError {
  return refuse(`configuration: ${key}`, value, rule)
}
