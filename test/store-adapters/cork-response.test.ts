import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { PassThrough } from 'node:stream'
import t from 'tap'
import { deferred } from '../../lib/common/async/wait.js'
import { corkUntilSaved } from '../../lib/store-adapters/cork-response.js'

t.test('a response that ends while its session is being saved arrives intact', async (t) => {
  const save = deferred()
  const server = createServer((_, response) => {
    void corkUntilSaved(response, save.promise)
    for (const part of ['a', 'b', 'c']) response.write(part)
    response.end()
  }).listen(0, '127.0.0.1')
  t.teardown(() => server.close().closeAllConnections())
  await once(server, 'listening')
  t.equal(await (await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)).text(), 'abc')
  save.resolve()
})

t.test('a response stays corked until all session saves finish, unless its headers were already sent', async (t) => {
  for (const headersSent of [false, true]) {
    const response = { writableEnded: false, headersSent, socket: new PassThrough() }
    const second = deferred()
    const holds = [corkUntilSaved(response, Promise.resolve()), corkUntilSaved(response, second.promise)] as const
    await holds[0]
    t.equal(response.socket.writableCorked, headersSent ? 0 : 1)
    second.reject(new Error('own'))
    await t.rejects(holds[1], { message: 'own' })
    t.equal(response.socket.writableCorked, 0)
  }
})

t.test("saving a session corks only the response's HTTP/2 stream, not the whole connection", async (t) => {
  const response = { writableEnded: false, socket: new PassThrough(), stream: new PassThrough() }
  const held = corkUntilSaved(response, Promise.resolve())
  t.same([response.socket.writableCorked, response.stream.writableCorked], [0, 1])
  await held
})
