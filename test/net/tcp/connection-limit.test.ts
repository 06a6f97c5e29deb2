import t from 'tap'
import { ConnectionLimit, type ConnectionPermit } from '../../../lib/net/tcp/connection-limit.js'
import { defaultLimits } from '../../../lib/net/limits.js'

const limits = { ...defaultLimits, maxInbound: 5, maxInboundPerHost: 2, maxUnidentified: 5 }
const notExpected = (): never => {
  throw new Error('evicted')
}
const acquire = (limit: ConnectionLimit, host: string): ConnectionPermit =>
  limit.acquire(host, notExpected) as ConnectionPermit

t.test('connections are limited per host and in total', async (t) => {
  const limit = new ConnectionLimit(limits)
  for (const host of ['10.0.0.1', '10.0.0.1']) acquire(limit, host).markIdentified()
  t.equal(limit.acquire('10.0.0.1', notExpected), 'more than 2 connections from 10.0.0.1')
  for (const host of ['10.0.0.2', '10.0.0.3', '10.0.0.4']) acquire(limit, host).markIdentified()
  t.equal(limit.acquire('10.0.0.5', notExpected), 'more than 5 connections')
})

t.test('releasing a connection frees exactly one slot, even if it is released twice', async (t) => {
  const limit = new ConnectionLimit(limits)
  for (let i = 0; i < 20; i++) {
    const permits = [acquire(limit, '10.0.0.1'), acquire(limit, '10.0.0.1')]
    t.equal(typeof limit.acquire('10.0.0.1', notExpected), 'string')
    for (const permit of [...permits, ...permits]) permit.release()
  }
  for (let i = 0; i < 5; i++) acquire(limit, `10.0.0.${i}`).markIdentified()
  t.equal(limit.acquire('10.0.0.9', notExpected), 'more than 5 connections')
})

t.test('loopback addresses are exempt from the per-host limit', async (t) => {
  const limit = new ConnectionLimit(limits)
  for (let i = 0; i < 5; i++) acquire(limit, i % 2 === 0 ? '127.0.0.1' : '::1').markIdentified()
  t.equal(limit.acquire('127.0.0.1', notExpected), 'more than 5 connections')
})

t.test('exceeding the limit on unidentified connections evicts the oldest one', async (t) => {
  const limit = new ConnectionLimit({ ...limits, maxInbound: 100, maxUnidentified: 3 })
  const evicted: number[] = []
  const permits = [0, 1, 2, 3, 4].map((i) => {
    const permit = limit.acquire(`10.0.0.${i}`, () => evicted.push(i)) as ConnectionPermit
    if (i === 1) permit.markIdentified()
    return permit
  })
  t.strictSame(evicted, [0], 'an identified connection stays, and does not count')
  permits[2]?.release()
  acquire(limit, '10.0.0.6')
  t.strictSame(evicted, [0], 'a closed connection has made room')
  limit.acquire('10.0.0.7', notExpected)
  t.strictSame(evicted, [0, 3])
})
