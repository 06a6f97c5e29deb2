// Background jobs in NestJS, with a graceful shutdown. Needs
// `npm install @nestjs/core @nestjs/common @nestjs/platform-express reflect-metadata rxjs lmdb`.
//
//   node examples/nest/jobs.js 8080
//   curl -X POST localhost:8080/welcome/ada
//
// Press Ctrl-C while the mail is under way: it is sent before the mailer closes.
import 'reflect-metadata'
import { setTimeout as sleep } from 'node:timers/promises'
import { Controller, Dependencies, Module, Param, Post } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { Telepathine } from 'telepathine'
import { Dispatcher, openQueue } from 'telepathine/work'

const { QUEUE_URL = 'file:./queue' } = process.env

/** Provides the dispatcher. */
class JobsModule {
  constructor(peer, queue) {
    this.peer = peer
    this.queue = queue
  }

  /** Nest calls this after its web server has closed, so the last requests can still enqueue. */
  async onApplicationShutdown() {
    await this.peer.stop({ grace: 5_000 }).finally(() => this.queue.close())
    console.log('the queue is closed')
  }
}

/** Stands for a service that jobs need until they end, such as a database. */
class Mailer {
  async send(to, signal) {
    console.log(`sending to ${to}`)
    await sleep(1_000, undefined, { signal })
    console.log(`sent to ${to}`)
  }

  onModuleDestroy() {
    console.log('the mailer is closed')
  }
}

class WelcomeWorker {
  constructor(work, mailer) {
    this.work = work
    this.mailer = mailer
  }

  /** All modules are initialised now, so a waiting job can begin. */
  onApplicationBootstrap() {
    this.withdraw = this.work.serve('welcome', (to, { signal }) => this.mailer.send(to, signal), { durable: true })
  }

  /** Takes no further job, and waits for those that run. Nest destroys the imported modules only afterwards. */
  async onModuleDestroy() {
    await this.withdraw?.({ grace: 20_000 })
  }
}

class WelcomeController {
  constructor(work) {
    this.work = work
  }

  async welcome(to) {
    return { token: await this.work.enqueue('welcome', to) }
  }
}

function MailModule() {}
function App() {}

// In TypeScript these are decorators, and the types of a constructor's parameters replace Dependencies.
const queue = Symbol('queue')
Dependencies(Telepathine, queue)(JobsModule)
Module({
  providers: [
    { provide: queue, useFactory: () => openQueue(QUEUE_URL) },
    { provide: Telepathine, useFactory: () => new Telepathine(0).start().ready() },
    {
      provide: Dispatcher,
      inject: [Telepathine, queue],
      useFactory: (peer, opened) => new Dispatcher(peer, { queue: opened }),
    },
  ],
  exports: [Dispatcher],
})(JobsModule)
Module({ providers: [Mailer], exports: [Mailer] })(MailModule)

const { prototype } = WelcomeController
Post(':to')(prototype, 'welcome', Object.getOwnPropertyDescriptor(prototype, 'welcome'))
Param('to')(prototype, 'welcome', 0)
Controller('welcome')(WelcomeController)
Dependencies(Dispatcher)(WelcomeController)
Dependencies(Dispatcher, Mailer)(WelcomeWorker)
Module({ imports: [JobsModule, MailModule], controllers: [WelcomeController], providers: [WelcomeWorker] })(App)

const app = await NestFactory.create(App, { logger: ['error', 'warn'] })
app.enableShutdownHooks()
await app.listen(Number(process.argv[2] ?? 8080), '127.0.0.1')
console.log(`${await app.getUrl()} is up`)
