// Two services with NestJS, without a broker. Needs
// `npm install @nestjs/core @nestjs/common @nestjs/microservices reflect-metadata rxjs`. Start it in two shells:
//
//   node examples/nest/service.js 9000
//   node examples/nest/service.js 9001 :9000
import 'reflect-metadata'
import { Module } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { EventPattern, MessagePattern } from '@nestjs/microservices'
import { lastValueFrom, range, toArray } from 'rxjs'
import { Telepathine } from 'telepathine'
import { Dispatcher } from 'telepathine/work'
import { TelepathineClient, TelepathineServer } from './transport.js'

class Numbers {
  sum(numbers) {
    return numbers.reduce((sum, each) => sum + each, 0)
  }

  count(to) {
    return range(1, to)
  }

  joined(name) {
    console.log(`${name} has joined`)
  }
}

function App() {}

// In TypeScript these are decorators: @MessagePattern('sum') above sum(), @Module(…) above the class.
const decorate = (decorator, name) =>
  decorator(Numbers.prototype, name, Object.getOwnPropertyDescriptor(Numbers.prototype, name))
decorate(MessagePattern('sum'), 'sum')
decorate(MessagePattern('count'), 'count')
decorate(EventPattern('joined'), 'joined')
Module({ controllers: [Numbers] })(App)

const [port = '9000', ...seeds] = process.argv.slice(2)
const stopOnSignals = { grace: 20_000, afterStop: async () => (await created).close() }
const peer = new Telepathine(Number(port), seeds, { cluster: 'nest', stopOnSignals })
const work = new Dispatcher(peer)
const created = NestFactory.createMicroservice(App, { strategy: new TelepathineServer(peer, work), logger: false })
await peer.start().joined()

const client = new TelepathineClient(peer, work)
if (seeds.length > 0) {
  console.log(await lastValueFrom(client.send('sum', [1, 2, 3])))
  console.log(await lastValueFrom(client.send('count', 3).pipe(toArray())))
  await lastValueFrom(client.emit('joined', peer.name), { defaultValue: undefined })
}
const service = await created
await service.listen()
console.log(`${peer.name} is up`)
