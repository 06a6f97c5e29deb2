/**
 * A child process of `endurance/guests.ts`, which tests membership churn. It runs either the one long-lived peer, or
 * the short-lived peers that join and leave.
 */
import { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { payload } from '../lib/payload.js'
import { serve } from '../lib/serve.js'
import { usedBytes } from '../lib/usage.js'

interface Member {
  readonly peer: Telepathine
  readonly work: Dispatcher
}

/** Number of short-lived peers to keep running. There is briefly one more while a peer is being replaced. */
const maxShortLivedPeers = 4
const ttlMs = 30_000
const maxSharedBytes = 4 * 2 ** 20

const members: Member[] = []
let serial = 0

async function join(seeds: string[], forgetAfterMS: number, http: boolean): Promise<Member> {
  const peer = new Telepathine(0, seeds, { forgetAfterMS, http, maxSharedBytes })
  const work = new Dispatcher(peer)
  work.serve('echo', (text: string) => text)
  peer.know('*', () => undefined)
  peer.hear('news', () => undefined)
  peer.map('sessions').on('change', () => undefined)
  peer.presence('users').on('join', () => undefined)
  await peer.start().ready()
  members.push({ peer, work })
  return { peer, work }
}

/**
 * Uses each feature once: keys, events, maps, presence and calls. The call is allowed to fail, because its worker might
 * be shutting down. Returns a function that removes the presence entry.
 */
async function use({ peer, work }: Member, user: string): Promise<() => void> {
  const text = payload(++serial)
  peer.set('load', text)
  peer.set(`seen:${user}`, text, Date.now() + ttlMs)
  peer.say('news', text)
  peer.map('sessions').set(user, text, Date.now() + ttlMs)
  const untrack = peer.presence('users').track(user)
  await work.request('echo', text, { timeout: 2_000 }).catch(() => undefined)
  return untrack
}

const commands = {
  async stay(forgetAfterMS: number): Promise<string> {
    return (await join([], forgetAfterMS, true)).peer.name
  },

  /** Starts a short-lived peer with a new name, and stops the oldest one if there are too many. */
  async replace(seed: string, forgetAfterMS: number): Promise<void> {
    await use(await join([seed], forgetAfterMS, false), `user-${process.pid}-${serial}`)
    const oldest = members.length > maxShortLivedPeers ? members.shift() : undefined
    await oldest?.work.stop()
    await oldest?.peer.stop()
  },

  async use(): Promise<void> {
    for (const member of members) (await use(member, `guest-${serial}`))()
  },

  usedBytes,
}

/** Commands for the parent process. */
export type GuestCommands = typeof commands

serve(commands)
