"""Real brokers on loopback, for chaos-tests/interop/test_connectors.py and node/benches/connectors.py.

Kafka is librdkafka's mock cluster. Each broker has the topic, subject, stream or queue `orders`. With `tls`, a directory
with `server.pem` and `server.key`, it accepts only TLS and, except for Kafka, only `USER` with `PASSWORD`. If it
also has `client.pem`, with a key and a certificate that the server's has signed, clients need that too.
"""

import asyncio
import contextlib
import ctypes
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
from pathlib import Path
from urllib.parse import urlencode

import confluent_kafka
import nats
import paho.mqtt.client as paho
import pika
import redis

sys.path.append(str(Path(__file__).resolve().parents[3] / "chaos-tests"))
from kit.wait import until

USER, PASSWORD = "ada", "s3cr3t/pass"
WINDOW = 500
CACHE = Path.home() / ".cache/muster-ci"  # .ci/full and unpack-rabbitmq.sh unpack servers there
PATH = f"{os.environ['PATH']}:/usr/sbin:{CACHE}/bin"
RABBITMQ = CACHE / "servers/rabbitmq-server"


class Broker:
    """`publish` takes pairs of a key and data, and returns when the broker has them. `publisher` connects, and yields a
    function that sends one message with the key `k0`."""

    has_ids = True
    program = None

    def __init__(self, folder, free_port, tls=None):
        self.folder, self.free_port, self.tls, self.port = Path(folder), free_port, tls, free_port()
        self.client_pem = str(tls / "client.pem") if tls and (tls / "client.pem").exists() else None
        self.folder.mkdir(parents=True)
        self.processes = []

    @classmethod
    def find(cls):
        return not cls.program or shutil.which(cls.program, path=PATH)

    def __enter__(self):
        with contextlib.ExitStack() as failing:
            failing.push(self)
            self.start()
            failing.pop_all()
        return self

    def __exit__(self, *_):
        Broker.kill(self)

    def url(self, host="127.0.0.1", **options):
        query = ("&" if "?" in self.path else "?") + urlencode(options) if options else ""
        return f"{self.scheme}://{host}:{self.port}/{self.path}{query}"

    def spawn(self, *words, port=None, env=None):
        with open(self.folder / "log", "ab") as log:
            self.processes.append(subprocess.Popen(
                list(map(str, words)), cwd=self.folder, env=os.environ | (env or {}), stdin=subprocess.DEVNULL, stdout=log,
                stderr=log, start_new_session=True))
        until(lambda: socket.create_connection(("127.0.0.1", port or self.port)).close() or True)

    def kill(self):
        while self.processes:
            process = self.processes.pop()
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def configure(self, text):
        (self.folder / "broker.conf").write_text(text)
        return self.folder / "broker.conf"

    def context(self):
        """For the test's own clients, which need not check the certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if self.client_pem:
            context.load_cert_chain(self.client_pem)
        return context if self.tls else None


class Mqtt(Broker):
    scheme, path, program, has_ids = "mqtt", "orders/#", "mosquitto", False

    def start(self):
        text = f"user root\npersistence true\npersistence_location {self.folder}/\nmax_queued_messages 0\n"
        text += f"max_inflight_messages {WINDOW}\nlistener {self.port} 127.0.0.1\n"
        if self.tls:
            subprocess.run([shutil.which("mosquitto_passwd", path=PATH), "-c", "-b", self.folder / "users", USER, PASSWORD], check=True)
            text += f"password_file users\ncertfile {self.tls}/server.pem\nkeyfile {self.tls}/server.key\n"
        if self.client_pem:
            text += f"cafile {self.tls}/server.pem\nrequire_certificate true\n"
        self.spawn(self.find(), "-c", self.configure(text + f"allow_anonymous {str(not self.tls).lower()}\n"))

    def kill(self):
        """Mosquitto confirms messages that it has only in memory, so it saves them first."""
        (self.folder / "mosquitto.db").unlink(missing_ok=True)
        self.processes[0].send_signal(signal.SIGUSR1)
        until((self.folder / "mosquitto.db").exists)
        super().kill()

    def client(self, name=""):
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, clean_session=not name)
        if self.tls:
            client.username_pw_set(USER, PASSWORD)
            client.tls_set_context(self.context())
        client.connect("127.0.0.1", self.port)
        return client

    def publish(self, messages):
        client = self.client()
        for start in range(0, len(messages), WINDOW):
            sent = [client.publish(f"orders/{key}", data, qos=1) for key, data in messages[start:start + WINDOW]]
            while not sent[-1].is_published():
                assert client.loop() == 0
        client.disconnect()

    @contextlib.contextmanager
    def publisher(self):
        client = self.client()
        client.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.loop_start()
        yield lambda data: client.publish("orders/k0", data, qos=1).wait_for_publish(30)
        client.disconnect()
        client.loop_stop()


class Nats(Broker):
    scheme, path, program = "nats", "orders.>", "nats-server"
    max_payload = "8MB"

    def start(self):
        text = f"listen: '127.0.0.1:{self.port}'\njetstream {{ store_dir: '{self.folder}' }}\nmax_payload: {self.max_payload}\n"
        if self.tls:
            clients = f", verify: true, ca_file: '{self.tls}/server.pem'" if self.client_pem else ""
            text += f"tls {{ cert_file: '{self.tls}/server.pem', key_file: '{self.tls}/server.key'{clients} }}\n"
            text += f"authorization {{ user: '{USER}', password: '{PASSWORD}' }}\n"
        self.spawn(self.find(), "-c", self.configure(text))
        self.run(lambda jetstream: jetstream.add_stream(name="ORDERS", subjects=[self.path]))

    def run(self, work):
        async def connected():
            client = await nats.connect(f"nats://127.0.0.1:{self.port}", user=USER, password=PASSWORD, tls=self.context())
            try:
                return await work(client.jetstream(timeout=30))
            finally:
                await client.close()

        return asyncio.run(connected())

    def publish(self, messages):
        async def work(jetstream):
            await asyncio.gather(*[await jetstream.publish_async(f"orders.{key}", data) for key, data in messages])

        self.run(work)

    @contextlib.contextmanager
    def publisher(self):
        with asyncio.Runner() as runner:
            client = runner.run(nats.connect(f"nats://127.0.0.1:{self.port}"))
            yield lambda data: runner.run(client.jetstream().publish("orders.k0", data))
            runner.run(client.close())


class Redis(Broker):
    scheme, path, program = "redis", "orders?field=data", "redis-server"

    def start(self):
        text = f"bind 127.0.0.1\nappendonly yes\nsave ''\nport {0 if self.tls else self.port}\n"
        if self.tls:
            text += f"tls-port {self.port}\ntls-cert-file {self.tls}/server.pem\ntls-key-file {self.tls}/server.key\n"
            text += f"tls-ca-cert-file {self.tls}/server.pem\n" if self.client_pem else "tls-auth-clients no\n"
            text += f"user default off\nuser {USER} on >{PASSWORD} ~* +@all\n"
        self.spawn(self.find(), self.configure(text))
        secured = {"username": USER, "password": PASSWORD, "ssl": True, "ssl_cert_reqs": "none"} if self.tls else {}
        self.client = redis.Redis("127.0.0.1", self.port, protocol=2, ssl_certfile=self.client_pem, **secured)
        until(self.client.ping, tolerate=(OSError, redis.RedisError))

    def publish(self, messages):
        pipeline = self.client.pipeline(transaction=False)
        for key, data in messages:
            pipeline.xadd("orders", {"key": key, "data": data})
        pipeline.execute()

    @contextlib.contextmanager
    def publisher(self):
        yield lambda data: self.publish([("k0", data)])


class Amqp(Broker):
    scheme, path, program = "amqp", "orders", "rabbitmq-server"
    published = 0

    @classmethod
    def find(cls):
        """Not Debian's wrapper in the PATH, which changes the user and the directories."""
        return shutil.which(cls.program, path=f"{RABBITMQ}/usr/lib/rabbitmq/bin:/usr/lib/rabbitmq/bin")

    def start(self):
        text = f"listeners.tcp.1 = 127.0.0.1:{self.port}\n"
        if self.tls:
            text = f"listeners.tcp = none\nlisteners.ssl.1 = 127.0.0.1:{self.port}\nssl_options.certfile = {self.tls}/server.pem\n"
            text += f"ssl_options.keyfile = {self.tls}/server.key\ndefault_user = {USER}\ndefault_pass = {PASSWORD}\n"
        if self.client_pem:
            text += f"ssl_options.cacertfile = {self.tls}/server.pem\nssl_options.verify = verify_peer\n"
            text += "ssl_options.fail_if_no_peer_cert = true\n"
        # Erlang would start its port mapper as a daemon.
        mapper, erlang = self.free_port(), {"PATH": f"{RABBITMQ}/usr/bin:{os.environ['PATH']}"}
        self.spawn("epmd", "-address", "127.0.0.1", "-port", mapper, port=mapper, env=erlang)
        env = {
            "CONFIG_FILE": self.configure(text), "MNESIA_BASE": self.folder, "LOG_BASE": self.folder, "NODENAME": "test@localhost",
            "ENABLED_PLUGINS_FILE": self.folder / "plugins", "DIST_PORT": self.free_port(),
            "SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none +sbwtdcpu none +sbwtdio none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
        }
        env = {f"RABBITMQ_{name}": str(value) for name, value in env.items()}
        self.spawn(self.find(), env=env | erlang | {"HOME": str(self.folder), "ERL_EPMD_PORT": str(mapper)})
        with until(self.connect, tolerate=(OSError, pika.exceptions.AMQPError)) as connection:
            channel = connection.channel()
            channel.queue_declare("orders", durable=True)
            channel.queue_bind("orders", "amq.topic", "#")

    def connect(self):
        secured = {"credentials": pika.PlainCredentials(USER, PASSWORD), "ssl_options": pika.SSLOptions(self.context())} if self.tls else {}
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.port, **secured))

    def publish(self, messages):
        with self.connect() as connection:
            channel = connection.channel()
            channel.tx_select()
            for key, data in messages:
                self.published += 1
                channel.basic_publish("amq.topic", key, data, pika.BasicProperties(delivery_mode=2, message_id=str(self.published)))
            channel.tx_commit()

    @contextlib.contextmanager
    def publisher(self):
        with self.connect() as connection:
            channel = connection.channel()
            yield lambda data: channel.basic_publish("amq.topic", "k0", data, pika.BasicProperties(delivery_mode=2))


class Kafka(Broker):
    """The mock keeps its log in this process. So `kill` takes its broker down, which closes all connections."""

    scheme, path = "kafka", "orders"
    cluster = None

    def start(self):
        if not self.cluster:
            self.create()
        self.library.rd_kafka_mock_broker_set_up(self.cluster, 1)

    def create(self):
        libraries = Path(confluent_kafka.__file__).parents[1] / "confluent_kafka.libs"
        library = self.library = ctypes.CDLL(next(libraries.glob("librdkafka*")))
        library.rd_kafka_new.restype = library.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
        library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
        self.handle = ctypes.c_void_p(library.rd_kafka_new(0, None, None, ctypes.c_size_t(0)))
        self.cluster = ctypes.c_void_p(library.rd_kafka_mock_cluster_new(self.handle, 1))
        library.rd_kafka_mock_topic_create(self.cluster, b"orders", 4, 1)
        plain = int(library.rd_kafka_mock_cluster_bootstraps(self.cluster).split(b":")[1])
        self.config = {"log_level": 0}
        if self.tls:
            threading.Thread(target=asyncio.run, args=[self.terminate_tls(plain)], daemon=True).start()
            library.rd_kafka_mock_broker_set_host_port(self.cluster, 1, b"127.0.0.1", self.port)
            self.config |= {"security.protocol": "ssl", "enable.ssl.certificate.verification": False}
            if self.client_pem:
                self.config |= dict.fromkeys(["ssl.certificate.location", "ssl.key.location"], self.client_pem)
        else:
            self.port = plain
        self.config["bootstrap.servers"] = f"127.0.0.1:{self.port}"

    async def terminate_tls(self, plain):
        async def copy(reader, writer):
            with contextlib.suppress(OSError), contextlib.closing(writer):
                while data := await reader.read(1 << 16):
                    writer.write(data)

        async def serve(reader, writer):
            theirs = await asyncio.open_connection("127.0.0.1", plain)
            await asyncio.gather(copy(reader, theirs[1]), copy(theirs[0], writer))

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.tls / "server.pem", self.tls / "server.key")
        if self.client_pem:
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(self.tls / "server.pem")
        async with await asyncio.start_server(serve, "127.0.0.1", self.port, ssl=context):
            while self.cluster:
                await asyncio.sleep(0.1)

    def kill(self):
        self.library.rd_kafka_mock_broker_set_down(self.cluster, 1)

    def __exit__(self, *_):
        if cluster := self.cluster:
            self.cluster = None
            self.library.rd_kafka_mock_cluster_destroy(cluster)
            self.library.rd_kafka_destroy(self.handle)

    def publish(self, messages):
        producer = confluent_kafka.Producer({**self.config, "enable.idempotence": True, "message.max.bytes": 8 << 20})
        for key, data in messages:
            producer.produce("orders", data, key)
        assert producer.flush(60) == 0

    @contextlib.contextmanager
    def publisher(self):
        producer = confluent_kafka.Producer({**self.config, "linger.ms": 0})
        yield lambda data: (producer.produce("orders", data, "k0"), producer.flush(30))


BROKERS = {broker.scheme: broker for broker in (Mqtt, Nats, Redis, Amqp, Kafka)}
