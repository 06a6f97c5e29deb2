// A NestJS 11 application on several processes, with a Socket.IO gateway, a background job and a cron job. Needs
// `npm install @nestjs/{common,core,platform-express,platform-socket.io,websockets} reflect-metadata rxjs lmdb`.
//
//   node examples/nest/server.js 9000
//   node examples/nest/server.js 9001 :9000
//   curl --json '{ "to": "ada" }' http://127.0.0.1:9000/welcome
//
// Press Ctrl-C while a process is sending the mail: the job finishes before the mailer closes.
import 'reflect-metadata'
import { setTimeout as sleep } from 'node:timers/promises'
import { BadRequestException, Body, Controller, Dependencies, Module, Post } from '@nestjs/common'
import { HttpAdapterHost, NestFactory } from '@nestjs/core'
import { IoAdapter } from '@nestjs/platform-socket.io'
import { SubscribeMessage, WebSocketGateway, WebSocketServer } from '@nestjs/websockets'
import { Telepathine } from 'telepathine'
import { createAdapter } from 'telepathine/socket.io'
import { Dispatcher, openQueue } from 'telepathine/work'

const [port = '9000', ...seeds] = process.argv.slice(2)
const { QUEUE_URL = 'file:./nest-queue', REPORT_CRON = '*/10 * * * * *' } = process.env
const stopOptions = { grace: 20_000 }

// In TypeScript, write these calls as decorators. Constructor parameter types then replace Dependencies().
const decorate = ({ prototype }, name, decorator) =>
  decorator(prototype, name, Object.getOwnPropertyDescriptor(prototype, name))

/** Represents any provider that jobs or requests depend on, such as a database. */
export class Mailer {
  async send(to, signal) {
    console.log(`sending to ${to}`)
    await sleep(1_000, undefined, { signal })
    console.log(`sent to ${to}`)
  }

  onModuleDestroy() {
    console.log('the mailer is closed')
  }
}

class ChatGateway {
  say(client, text) {
    if (typeof text === 'string') this.server.emit('said', text) // Reaches the clients of every process.
  }
}
WebSocketGateway()(ChatGateway)
decorate(ChatGateway, 'server', WebSocketServer())
decorate(ChatGateway, 'say', SubscribeMessage('say'))

class WelcomeController {
  constructor(work) {
    this.work = work
  }

  async welcome(to) {
    if (typeof to !== 'string') throw new BadRequestException('to must be a string')
    const token = await this.work.enqueue('welcome', to)
    console.log(`enqueued a mail to ${to}`)
    return { token }
  }
}
Controller('welcome')(WelcomeController)
Dependencies(Dispatcher)(WelcomeController)
decorate(WelcomeController, 'welcome', Post())
Body('to')(WelcomeController.prototype, 'welcome', 0)

class Jobs {
  constructor(work, mailer) {
    this.work = work
    this.mailer = mailer
  }

  async onModuleInit() {
    this.work.serve('welcome', (to, { signal }) => this.mailer.send(to, signal), { durable: true })
    this.work.serve('report', (_, { key }) => console.log(`report for ${key}`), { durable: true })
    await this.work.schedule('report', REPORT_CRON) // Every process defines it, but only one runs each job.
  }
}
Dependencies(Dispatcher, Mailer)(Jobs)

const QUEUE = Symbol('queue')
const createPeer = (host) =>
  new Telepathine(Number(port), seeds, {
    cluster: 'nest',
    server: () => host.httpAdapter.getHttpServer(), // Nest creates its server after the providers.
    stopOnSignals: stopOptions,
  })

function ClusterModule() {}
Module({
  providers: [
    { provide: QUEUE, useFactory: () => openQueue(QUEUE_URL) },
    { provide: Telepathine, inject: [HttpAdapterHost], useFactory: createPeer },
    { provide: Dispatcher, inject: [Telepathine, QUEUE], useFactory: (peer, queue) => new Dispatcher(peer, { queue }) },
  ],
  exports: [QUEUE, Telepathine, Dispatcher],
})(ClusterModule)

function UsersModule() {}
Module({
  imports: [ClusterModule],
  controllers: [WelcomeController],
  providers: [Mailer, Jobs, ChatGateway],
})(UsersModule)

/** Nest starts the root module last and destroys it first, so imported providers are open while the peer runs. */
class AppModule {
  constructor(peer, queue) {
    this.peer = peer
    this.queue = queue
  }

  async onApplicationBootstrap() {
    await this.peer.start().joined()
  }

  async onModuleDestroy() {
    // Waits for requests and jobs. If this hook rejected, Nest would skip all the others.
    await this.peer.stop(stopOptions).catch(console.error)
  }

  async onApplicationShutdown() {
    await this.queue.close() // stopOnSignals does this too, but app.close() doesn't.
    console.log('the application is closed')
  }
}
Dependencies(Telepathine, QUEUE)(AppModule)
Module({ imports: [ClusterModule, UsersModule] })(AppModule)

class ClusterIoAdapter extends IoAdapter {
  createIOServer(ioPort, options) {
    return super.createIOServer(ioPort, { ...options, adapter: createAdapter(peer) })
  }
}

export const app = await NestFactory.create(AppModule, { logger: ['error', 'warn'] })
const peer = app.get(Telepathine)
app.useWebSocketAdapter(new ClusterIoAdapter(app))
app.enableShutdownHooks()
await app.init() // Replaces app.listen(port), because the peer opens the port.
console.log(`http://${peer.name}/ is up`)
