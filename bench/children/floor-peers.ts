/** Floor for joining and for idle peers: their sockets and heartbeats alone. */
import { plainPeer, type PlainPeer } from '../lib/plain-peer.js'
import { serve } from '../lib/serve.js'
import { cpuMs } from '../lib/time.js'

let peers: PlainPeer[] = []

const commands = {
  async open(own: number[], all: number[]): Promise<void> {
    peers = await Promise.all(own.map((port) => plainPeer(port, all)))
  },

  async join(): Promise<void> {
    await Promise.all(peers.map((peer) => peer.join()))
  },

  cpuMs,
}

/** Commands for the parent process. */
export type PlainPeersCommands = typeof commands

serve(commands)
