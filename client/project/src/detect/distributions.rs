//! Where well-known Python modules come from.

/// `MODULE=DISTRIBUTION`, or one name for both.
const KNOWN: &str = "\
    aiofiles aiohttp aiosqlite alembic allauth=django-allauth altair anthropic apscheduler asgiref asyncpg \
    authlib bcrypt bleach boto3 bottle bs4=beautifulsoup4 celery channels cherrypy ckeditor=django-ckeditor \
    click corsheaders=django-cors-headers crispy_bootstrap4 crispy_bootstrap5 \
    crispy_forms=django-crispy-forms cryptography cv2=opencv-python-headless daphne dash \
    dateutil=python-dateutil debug_toolbar=django-debug-toolbar decouple=python-decouple dj_database_url \
    django django_extensions django_filters=django-filter django_htmx dotenv=python-dotenv drf_spectacular \
    drf_yasg environ=django-environ eventlet falcon fastapi fasthtml=python-fasthtml fastmcp flask \
    flask_admin flask_babel flask_bcrypt flask_caching flask_cors flask_jwt_extended flask_limiter \
    flask_login flask_mail flask_marshmallow flask_migrate flask_moment flask_restful flask_restx \
    flask_session flask_socketio flask_sqlalchemy flask_wtf functions_framework gevent gradio httpx \
    itsdangerous jinja2 joblib jose=python-jose jwt=pyjwt litestar lxml markdown markupsafe marshmallow \
    matplotlib mcp nicegui numpy openai openpyxl pandas passlib peewee PIL=pillow plotly \
    psycopg2=psycopg2-binary pydantic pydantic_settings pymongo pymysql pytz qrcode quart redis requests \
    rest_framework=djangorestframework rest_framework_simplejwt=djangorestframework-simplejwt sanic scipy \
    seaborn sklearn=scikit-learn sqlalchemy sqlmodel starlette storages=django-storages streamlit stripe \
    taggit=django-taggit tornado uvicorn waitress websockets werkzeug whitenoise \
    widget_tweaks=django-widget-tweaks wtforms yaml=pyyaml";
const STANDARD: &str = "\
    abc aifc antigravity argparse array ast asynchat asyncio asyncore atexit audioop base64 bdb binascii \
    bisect builtins bz2 calendar cgi cgitb chunk cmath cmd code codecs codeop collections colorsys \
    compileall concurrent configparser contextlib contextvars copy copyreg cProfile crypt csv ctypes curses \
    dataclasses datetime dbm decimal difflib dis distutils doctest email encodings ensurepip enum errno \
    faulthandler fcntl filecmp fileinput fnmatch fractions ftplib functools gc genericpath getopt getpass \
    gettext glob graphlib grp gzip hashlib heapq hmac html http idlelib imaplib imghdr imp importlib inspect \
    io ipaddress itertools json keyword lib2to3 linecache locale logging lzma mailbox mailcap marshal math \
    mimetypes mmap modulefinder msilib msvcrt multiprocessing netrc nis nntplib nt ntpath nturl2path numbers \
    opcode operator optparse os ossaudiodev pathlib pdb pickle pickletools pipes pkgutil platform plistlib \
    poplib posix posixpath pprint profile pstats pty pwd py_compile pyclbr pydoc pydoc_data pyexpat queue \
    quopri random re readline reprlib resource rlcompleter runpy sched secrets select selectors shelve shlex \
    shutil signal site smtpd smtplib sndhdr socket socketserver spwd sqlite3 sre_compile sre_constants \
    sre_parse ssl stat statistics string stringprep struct subprocess sunau symtable sys sysconfig syslog \
    tabnanny tarfile telnetlib tempfile termios textwrap this threading time timeit tkinter token tokenize \
    tomllib trace traceback tracemalloc tty turtle turtledemo types typing unicodedata unittest urllib uu \
    uuid venv warnings wave weakref webbrowser winreg winsound wsgiref xdrlib xml xmlrpc zipapp zipfile \
    zipimport zlib zoneinfo";

/// Never a guess, because anyone can publish a distribution under the name of a module.
pub(super) fn providing(module: &str) -> Option<String> {
    let mut all = KNOWN.split_whitespace().map(|entry| entry.split_once('=').unwrap_or((entry, entry)));
    all.find(|(known, _)| *known == module).map(|(_, name)| name.replace('_', "-"))
}

pub(super) fn is_standard(module: &str) -> bool {
    module.starts_with('_') || STANDARD.split_whitespace().any(|known| known == module)
}
