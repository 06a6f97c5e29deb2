// A child process of the demo. It runs a peer that receives commands and reports its events over IPC.
import { Telepathine } from '../../index.js'
import { PrimeCounter } from './primes.js'
import { now, type DemoCommand, type ReportPayload } from './report.js'

let peer: Telepathine | undefined
let counter: PrimeCounter | undefined

function report(event: ReportPayload): void {
  // If the parent is gone, skip the report. The `disconnect` event exits this process.
  if (process.connected) process.send?.({ at: now(), ...event }, undefined, {}, () => undefined)
}

async function startPeer(port: number, seeds: readonly string[]): Promise<void> {
  const self = new Telepathine(port, [...seeds])
  peer = self
  counter = new PrimeCounter(self)
  const reportPeers = (): void => report({ what: 'live', peers: self.livePeers() })
  for (const event of ['peer:new', 'peer:start']) self.on(event, reportPeers)
  self.on('peer:stop', (name: string, reason: string) => report({ what: 'lost', peer: name, reason }))
  self.on('set', (owner: string, key: string) => report({ what: 'set', peer: owner, key }))
  self.on('delete', (owner: string, key: string) => report({ what: 'deleted', peer: owner, key }))
  self.on('key:expired', (owner: string, key: string) => report({ what: 'expired', peer: owner, key }))
  self.hear('**', function (_data: unknown, from: string) {
    report({ what: 'heard', peer: from, event: this.event })
  })
  self.start()
  await self.ready()
  report({ what: 'started', name: self.name, port: self.port })
}

async function handleCommand(order: DemoCommand): Promise<void> {
  if (order.do === 'start') return startPeer(order.port, order.seeds)
  report({ what: 'did', order: order.do })
  if (order.do === 'set') peer?.set(order.key, order.value, order.expiresAt)
  else if (order.do === 'delete') peer?.delete(order.key)
  else if (order.do === 'say') peer?.say(order.event, order.data)
  else if (order.do === 'serve') counter?.serve()
  else if (order.do === 'hold') counter?.hangAfter(order.afterCalls, () => report({ what: 'holding' }))
  else if (order.do === 'count') {
    if (counter) report({ what: 'counted', tally: await counter.count(order.below, order.calls, order.workers) })
  } else {
    await peer?.stop()
    process.disconnect()
  }
}

// Ctrl-C reaches the whole process group. Ignore it here, so that the demo can shut its peers down cleanly.
process.on('SIGINT', () => undefined)
process.on('disconnect', () => process.exit())
process.on('message', (order: DemoCommand) => {
  handleCommand(order).catch((error: unknown) => report({ what: 'failed', message: String(error) }))
})
