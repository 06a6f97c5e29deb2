import t from 'tap'
import type { NCPacket } from '../../../lib/netcluster/index.js'
import { until } from '../../fixtures/until.js'
import { type TestAgent, on, serve } from '../fixtures/channels.js'

/** Emits a request and waits for the response. */
function ask({ agent }: TestAgent, request: string, data?: unknown): Promise<unknown> {
  return new Promise((resolve) => {
    agent.once(`nc-control-${request}-response`, (packet: NCPacket) => resolve(packet.data))
    agent.emit(`nc-control-${request}`, data)
  })
}

t.test('the showconfig request returns the active configuration with the network key redacted', async (t) => {
  const server = await serve(t, { A: { propagatetochannels: '.*' } })
  const control = await on(t, server, 'control')
  t.strictSame(await ask(control, 'showconfig', ''), server.config)
  server.config = { ...server.config, network: 'a very secret key' }
  t.match(await ask(control, 'showconfig'), { network: '(secret)' })
})

t.test('the showchannel and showclient requests return the connected agents and their state', async (t) => {
  const server = await serve(t, { A: {} })
  const control = await on(t, server, 'control')
  const [one, two] = [await on(t, server, 'A'), await on(t, server, 'A')]
  t.strictSame(await ask(control, 'showchannel', 'A'), [one.agent.uuid, two.agent.uuid])
  one.agent.emit('log')
  await two.before('log')
  t.match(await ask(control, 'showclient', { channel: 'A', client: one.agent.uuid }), {
    uuid: one.agent.uuid,
    channel: 'A',
    pid: process.pid,
    received: 1,
    sent: 0,
    missed: 0,
    stalled: false,
  })
  await two.agent.disconnect()
  const left = async () => (await ask(control, 'showchannel', 'A')) as string[]
  await until(async () => (await left()).length === 1)
  t.strictSame(await left(), [one.agent.uuid])
})

t.test('responds to invalid requests with an error', async (t) => {
  const server = await serve(t, { A: {} })
  const control = await on(t, server, 'control')
  const none = { code: 'ERR_OPTION', error: /does not exist/ }
  t.match(await ask(control, 'showchannel', 'B'), none)
  t.match(await ask(control, 'showchannel', '__proto__'), none)
  t.match(await ask(control, 'showchannel', null), none)
  t.match(await ask(control, 'showclient', { channel: 'A', client: 'x' }), none)
  t.match(await ask(control, 'showclient', null), none)
  t.match(await ask(control, 'nonsense'), { code: 'ERR_OPTION', error: /event must be one of nc-control-showconfig, / })
  const error = /channels must be an object that includes control, got ""/
  t.match(await ask(control, 'reloadconfig', { channels: {} }), { code: 'ERR_OPTION', error })
  t.match(await ask(control, 'reloadconfig', null), { code: 'ERR_OPTION' })
  t.match(await ask(control, 'showconfig'), { channels: { A: {} } }, 'later requests are served')
})

t.test('the reloadconfig request applies a new configuration', async (t) => {
  const server = await serve(t, { A: {} })
  const control = await on(t, server, 'control')
  const config = { ...server.config, channels: { control: {}, B: {} } }
  t.equal(await ask(control, 'reloadconfig', config), 'done')
  t.strictSame(await ask(control, 'showconfig'), config)
  t.strictSame(await ask(control, 'showchannel', 'B'), [])
})

t.test('sends the response only to the agent that made the request', async (t) => {
  const server = await serve(t, {})
  const [one, two] = [await on(t, server, 'control'), await on(t, server, 'control')]
  await ask(one, 'showchannel', 'control')
  one.agent.emit('end')
  t.strictSame(await two.before('end'), ['control:nc-control-showchannel'])
})

t.test("doesn't respond to requests if startcontrol is false", async (t) => {
  const server = await serve(t, {}, { startcontrol: false })
  const [one, two] = [await on(t, server, 'control'), await on(t, server, 'control')]
  one.agent.emit('nc-control-showconfig')
  await two.before('nc-control-showconfig')
  two.agent.emit('end')
  t.notOk((await one.before('end')).some((packet) => packet.includes('response')))
})
